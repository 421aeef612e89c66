import java.io.StringReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** MirrorMaker's settings as docs/migrating.md prints them. */
final class Recipe {
    private static final Path MANUAL = Path.of("docs/migrating.md");

    private Recipe() {}

    /** The first so many blocks of the page as one file, with the addresses of these clusters. */
    static Properties read(int blocks, Topics kafka, Topics ringfence) throws Exception {
        Matcher block = Pattern.compile("```properties\n(.*?)```", Pattern.DOTALL).matcher(Files.readString(MANUAL));
        Properties settings = new Properties();
        for (int read = 0; read < blocks; read++) {
            Checks.require(block.find(), MANUAL + " has only " + read + " properties block(s)");
            settings.load(new StringReader(block.group(1)));
        }
        Checks.require(settings.replace("kafka.bootstrap.servers", kafka.bootstrap) != null
                && settings.replace("ringfence.bootstrap.servers", ringfence.bootstrap) != null, MANUAL + " names other clusters");
        return settings;
    }
}
