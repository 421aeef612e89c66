import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.HashMap;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.kafka.common.utils.Utils;

/** The TLS and SASL settings that scripts/clients names in the environment; none for plaintext. */
final class Security {
    static final String FILE = System.getenv("SUITE_PROPERTIES");

    /** The given settings, on top of those in the file. */
    static Map<String, Object> with(Map<String, Object> settings) {
        try {
            Map<String, Object> all = new HashMap<>(FILE == null ? Map.of() : Utils.propsToMap(Utils.loadProps(FILE)));
            all.putAll(settings);
            return all;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** The options that give the file to one of Kafka's tools. */
    static Stream<String> options() {
        return FILE == null ? Stream.of() : Stream.of("--command-config", FILE);
    }
}
