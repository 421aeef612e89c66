import java.io.StringReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** MirrorMaker's settings as docs/migrating.md prints them. */
final class Recipe {
    private static final Path MANUAL = Path.of("docs/migrating.md");

    private Recipe() {}

    /** The page's block with this number, with the addresses of these clusters. */
    static Properties read(int number, Topics kafka, Topics ringfence) throws Exception {
        Matcher block = Pattern.compile("```properties\n(.*?)```", Pattern.DOTALL).matcher(Files.readString(MANUAL));
        for (int read = 0; read < number; read++) {
            Checks.require(block.find(), MANUAL + " has only " + read + " properties block(s)");
        }
        Properties settings = new Properties();
        settings.load(new StringReader(block.group(1)));
        Checks.require(settings.replace("kafka.bootstrap.servers", kafka.bootstrap) != null
                && settings.replace("ringfence.bootstrap.servers", ringfence.bootstrap) != null, MANUAL + " names other clusters");
        return settings;
    }

    /** For a target with one broker. */
    static void useOneReplica(Properties settings) {
        for (String of : List.of("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.", "offset.storage.",
                "status.storage.", "config.storage.")) {
            settings.put(of + "replication.factor", "1");
        }
    }
}
