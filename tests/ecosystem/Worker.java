import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.net.ConnectException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Properties;

/** A Kafka Connect worker in distributed mode, and its REST API. */
final class Worker {
    static final String CONFIGS = "connect-config";
    static final String OFFSETS = "connect-offset";
    static final String STATUSES = "connect-status";
    static final ObjectMapper JSON = new ObjectMapper();
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    final String address;
    final Jvm jvm;

    /** Starts worker 0, 1 or 2. */
    Worker(int number, String bootstrap, Path work, Map<String, String> more) throws Exception {
        address = "127.0.0.1:" + (Integer.parseInt(Ecosystem.property("port")) + number);
        Properties settings = new Properties();
        String strings = "org.apache.kafka.connect.storage.StringConverter";
        settings.putAll(Map.of("bootstrap.servers", bootstrap, "group.id", "workers", "listeners", "http://" + address,
                "key.converter", strings, "value.converter", strings, "plugin.discovery", "service_load",
                "offset.flush.interval.ms", "200", "scheduled.rebalance.max.delay.ms", "0", "heartbeat.interval.ms", "500",
                "consumer.session.timeout.ms", "10000"));
        // One partition, so that any change of status rolls the segment of all statuses.
        settings.put("status.storage.partitions", "1");
        for (String store : List.of("config", "offset", "status")) {
            settings.put(store + ".storage.topic", "connect-" + store);
            Ecosystem.eagerCleaning().forEach((name, value) -> settings.put(store + ".storage." + name, value));
        }
        settings.putAll(more);
        jvm = new Jvm("worker-" + number, "org.apache.kafka.connect.cli.ConnectDistributed", settings, work);
    }

    JsonNode get(String path) throws Exception {
        return request("GET", path, null);
    }

    /** Repeats a change until it is accepted: a worker refuses changes during a rebalance. */
    void change(String method, String path, Map<String, String> body) throws Exception {
        Checks.eventually(() -> request(method, path, body));
    }

    private JsonNode request(String method, String path, Map<String, String> body) throws Exception {
        jvm.requireAlive();
        HttpRequest request = HttpRequest.newBuilder(URI.create("http://" + address + path)).header("Content-Type", "application/json")
                .method(method, HttpRequest.BodyPublishers.ofString(body == null ? "" : JSON.writeValueAsString(body))).build();
        try {
            HttpResponse<String> response = HTTP.send(request, HttpResponse.BodyHandlers.ofString());
            // An attempt that timed out may have deleted it.
            boolean gone = method.equals("DELETE") && response.statusCode() == 404;
            Checks.require(response.statusCode() < 300 || gone, method + " " + path + ": " + response.statusCode() + " " + response.body());
            return JSON.readTree(response.body());
        } catch (ConnectException starting) {
            throw new AssertionError("the worker at " + address + " does not listen", starting);
        }
    }
}
