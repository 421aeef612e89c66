import java.io.IOException;
import java.io.Reader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Semaphore;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.ForeachAction;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.KGroupedStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.state.KeyValueStore;
import org.apache.kafka.streams.state.WindowStore;

/** A Kafka Streams application that counts words in RocksDB, in total and per window. */
final class WordCount {
    static final String ID = "wordcount";
    static final String INPUT = "sentences";
    static final String OUTPUT = "word-counts";
    static final String REPARTITION = ID + "-words-repartition";
    static final String TOTALS = "totals";
    static final String WINDOWS = "windows";
    static final String POISON = "poison";
    static final String HANGS = "hanging in a transaction";
    static final Duration WINDOW = Duration.ofSeconds(10);

    private WordCount() {}

    /** An instance that hangs once it has counted a word that starts with POISON, and so never commits that count. */
    public static void main(String[] arguments) throws IOException {
        Properties settings = new Properties();
        try (Reader reader = Files.newBufferedReader(Path.of(arguments[0]))) {
            settings.load(reader);
        }
        new KafkaStreams(topology((word, count) -> {
            if (word.startsWith(POISON)) {
                System.out.println(HANGS);
                new Semaphore(0).acquireUninterruptibly();
            }
        }), settings).start();
    }

    static String changelog(String store) {
        return ID + "-" + store + "-changelog";
    }

    static KafkaStreams create(String bootstrap, Path state) {
        return new KafkaStreams(topology((word, count) -> {}), settings(bootstrap, state));
    }

    static Properties settings(String bootstrap, Path state) {
        Properties settings = new Properties();
        settings.putAll(Map.of("application.id", ID, "bootstrap.servers", bootstrap, "state.dir", state.toString(),
                "processing.guarantee", "exactly_once_v2", "replication.factor", "3", "commit.interval.ms", "200",
                "repartition.purge.interval.ms", "500", "heartbeat.interval.ms", "500",
                // Without a cache every update reaches the changelog, which gives the cleaner work.
                "statestore.cache.max.bytes", "0"));
        return settings;
    }

    private static Topology topology(ForeachAction<String, Long> onCount) {
        StreamsBuilder builder = new StreamsBuilder();
        KGroupedStream<String, String> words = builder.stream(INPUT, Consumed.with(Serdes.String(), Serdes.String()))
                .flatMapValues(sentence -> List.of(sentence.split(" ")))
                .groupBy((key, word) -> word, Grouped.with("words", Serdes.String(), Serdes.String()));
        words.count(Materialized.<String, Long, KeyValueStore<Bytes, byte[]>>as(TOTALS).withLoggingEnabled(Ecosystem.eagerCleaning()))
                .toStream().peek(onCount).mapValues(count -> count.toString())
                .to(OUTPUT, Produced.with(Serdes.String(), Serdes.String()));
        words.windowedBy(TimeWindows.ofSizeAndGrace(WINDOW, Duration.ofHours(1)))
                .count(Materialized.<String, Long, WindowStore<Bytes, byte[]>>as(WINDOWS).withLoggingEnabled(Ecosystem.eagerCleaning()));
        Properties optimized = new Properties();
        // Both counts share one repartition topic.
        optimized.put("topology.optimization", "merge.repartition.topics");
        return builder.build(optimized);
    }
}
