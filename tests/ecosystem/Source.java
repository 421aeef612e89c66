import java.util.List;

/** The cluster that a mirror reads: Kafka, or Ringfence with TLS and logins. Its brokers count from 1. */
interface Source {
    Topics topics();

    /** What the mirror's commands need to log in. */
    List<String> login();

    /** Does one of scripts/cluster's commands: kill, stop, pause or resume. */
    void control(String command, int broker) throws Exception;
}
