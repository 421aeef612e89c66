import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.RandomAccessFile;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;

/** A batch in a segment file, as `ringfence dump` shows it. `marker` is commit, abort or empty. */
record Stored(Path file, long position, long bytes, long first, long last, int count, String crc, String marker) {
    /** Those of a partition's directory, by offset. */
    static List<Stored> in(Path directory) throws Exception {
        ObjectMapper parser = new ObjectMapper();
        List<Stored> batches = new ArrayList<>();
        for (String line : dump("--json", directory).require(0).text().lines().filter(it -> it.startsWith("{")).toList()) {
            JsonNode it = parser.readTree(line);
            if (it.path("what").asText().equals("batch")) {
                batches.add(new Stored(Path.of(it.get("file").asText()), it.get("pos").asLong(), it.get("bytes").asLong(), it.get("base_offset").asLong(),
                        it.get("last_offset").asLong(), it.get("count").asInt(), it.get("crc").asText(), it.path("marker").asText()));
            }
        }
        batches.sort(Comparator.comparingLong(Stored::first));
        return batches;
    }

    static Command dump(String option, Path path) throws Exception {
        return Command.run(Ecosystem.property("program"), "dump", option, path.toString());
    }

    /** A second call undoes it. */
    static void flipBit(Path file, long position) throws Exception {
        try (RandomAccessFile open = new RandomAccessFile(file.toFile(), "rw")) {
            open.seek(position);
            int old = open.readUnsignedByte();
            open.seek(position);
            open.write(old ^ 1);
        }
    }
}
