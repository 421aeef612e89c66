import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.util.List;

/** A program that has ended, with all that it printed. */
record Command(List<String> words, int status, String text) {
    static Command run(String... words) throws Exception {
        return run(List.of(words));
    }

    static Command run(List<String> words) throws Exception {
        Process process = new ProcessBuilder(words).redirectErrorStream(true).start();
        process.getOutputStream().close();
        String text = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        return new Command(words, process.waitFor(), text);
    }

    /** The first object that it printed. */
    JsonNode json() throws Exception {
        Checks.require(text.contains("{"), words + " should print JSON, but said: " + text);
        return new ObjectMapper().readTree(text.substring(text.indexOf('{')));
    }

    Command require(int expected, String... phrases) {
        Checks.require(status == expected, words + " should end with " + expected + ", but did with " + status + ": " + text);
        for (String phrase : phrases) {
            Checks.require(text.contains(phrase), words + " should say '" + phrase + "', but said: " + text);
        }
        return this;
    }
}
