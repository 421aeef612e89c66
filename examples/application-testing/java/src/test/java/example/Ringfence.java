package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/** A JUnit extension that runs disposable brokers for one test. Copy this file into your project. */
public final class Ringfence implements AfterEachCallback {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final int TIMEOUT_MS = 60_000;

    private Process process;
    private JsonNode addresses;

    /** Runs {@code ringfence dev} with the given flags until the test ends. */
    public void start(String... flags) throws IOException {
        if (process != null) {
            throw new IllegalStateException("ringfence dev is already running");
        }
        var command = new ArrayList<>(List.of(System.getenv().getOrDefault("RINGFENCE", "ringfence"), "dev", "--json"));
        // Its input closes even if this JVM is killed.
        command.add("--stop-on-eof");
        command.addAll(List.of(flags));
        process = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        String line = process.inputReader(UTF_8).readLine();
        if (line == null) {
            throw new IOException("ringfence dev did not start; see its standard error");
        }
        addresses = JSON.readTree(line);
    }

    public String bootstrapServers() {
        return addresses.get("kafka").asString();
    }

    /**
     * Starts a scenario, with options such as {@code Map.of("topic", "orders")}. {@code "after", 2} hits the third
     * request, and {@code "probability", 0.3, "seed", 7} the same random ones in each run.
     */
    public void inject(String scenario, Map<String, ?> options) throws IOException {
        var body = new HashMap<String, Object>(options);
        body.put("scenario", scenario);
        request("POST", "", body);
    }

    /** How often the scenario has fired since the last {@link #clear}. */
    public long fired(String scenario) throws IOException {
        long fired = 0;
        for (JsonNode entry : request("GET", "", null).get("scenarios")) {
            if (entry.get("scenario").asString().equals(scenario)) {
                fired += entry.get("fired").asLong();
            }
        }
        return fired;
    }

    /** Returns once the scenario has fired that often, and fails after 30 s. */
    public void await(String scenario, long fired) throws IOException {
        request("GET", "?wait=" + scenario + "&fired=" + fired, null);
    }

    /** Ends all scenarios, and waits for crashed brokers to restart. */
    public void clear() throws IOException {
        request("DELETE", "", null);
        request("GET", "", null);
    }

    @Override
    public void afterEach(ExtensionContext context) throws InterruptedException {
        if (process != null) {
            // SIGTERM lets it remove its data directory.
            process.destroy();
            process.waitFor();
            process = null;
        }
    }

    private JsonNode request(String method, String query, Map<String, ?> body) throws IOException {
        var faults = URI.create("http://" + addresses.get("admin").asString() + "/api/v1/faults" + query);
        var connection = (HttpURLConnection) faults.toURL().openConnection();
        connection.setRequestMethod(method);
        connection.setReadTimeout(TIMEOUT_MS);
        // A pooled connection would not survive a broker's crash.
        connection.setRequestProperty("Connection", "close");
        try {
            if (body != null) {
                connection.setRequestProperty("Content-Type", "application/json");
                connection.setDoOutput(true);
                JSON.writeValue(connection.getOutputStream(), body);
            }
            int status = connection.getResponseCode();
            if (status != HttpURLConnection.HTTP_OK) {
                var error = connection.getErrorStream();
                String reason = error == null ? "" : new String(error.readAllBytes(), UTF_8);
                throw new IOException(method + " faults: " + status + " " + reason);
            }
            return JSON.readTree(connection.getInputStream());
        } finally {
            connection.disconnect();
        }
    }
}
