import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

/** Adds a round trip to connections on loopback. It does not limit the bytes in flight, as small socket buffers would. */
final class Relay {
    private Relay() {}

    static void start(int port, int target, Duration roundTrip) throws IOException {
        ServerSocket listener = new ServerSocket(port, 50, InetAddress.getLoopbackAddress());
        spawn(() -> {
            while (true) {
                Socket near = listener.accept();
                Socket far = new Socket(InetAddress.getLoopbackAddress(), target);
                spawn(() -> forward(near, far, roundTrip.toNanos() / 2));
                spawn(() -> forward(far, near, roundTrip.toNanos() / 2));
            }
        });
    }

    private static void spawn(Callable<Void> work) {
        new Thread(new FutureTask<>(work)).start();
    }

    private static Void forward(Socket from, Socket to, long nanos) throws IOException {
        ScheduledExecutorService later = Executors.newSingleThreadScheduledExecutor();
        byte[] buffer = new byte[256 << 10];
        to.setTcpNoDelay(true);
        try {
            for (int size; (size = from.getInputStream().read(buffer)) > 0;) {
                byte[] piece = Arrays.copyOf(buffer, size);
                later.schedule(() -> {
                    to.getOutputStream().write(piece);
                    return null;
                }, nanos, TimeUnit.NANOSECONDS);
            }
        } finally {
            later.schedule(() -> {
                to.close();
                return null;
            }, nanos, TimeUnit.NANOSECONDS);
            later.shutdown();
        }
        return null;
    }
}
