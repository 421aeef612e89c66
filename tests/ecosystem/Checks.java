import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Prints a line for each check. A check builds on those before it, so the first failure ends its stage. */
final class Checks {
    /** Only a failing check waits this long. */
    private static final Duration PATIENCE = Duration.ofSeconds(150);

    private final String stage;
    private String current = "setup";

    /** One attempt to see something; throws AssertionError if it is not so. */
    interface Assertion {
        void run() throws Exception;
    }

    Checks(String stage) {
        this.stage = stage;
    }

    /** Runs a check, which returns what it saw. */
    void check(String name, Callable<String> check) throws Exception {
        current = name;
        long start = System.nanoTime();
        FutureTask<String> task = new FutureTask<>(check);
        Thread thread = new Thread(task, name);
        thread.start();
        try {
            String seen = task.get(2 * PATIENCE.toSeconds(), TimeUnit.SECONDS);
            long seconds = Duration.ofNanos(System.nanoTime() - start).toSeconds();
            System.out.println("ok " + stage + "/" + name + ": " + seen + " (" + seconds + " s)");
        } catch (TimeoutException timeout) {
            timeout.setStackTrace(thread.getStackTrace());
            throw timeout;
        }
    }

    void fail(Throwable error) {
        error.printStackTrace();
        Throwable cause = error instanceof ExecutionException ? error.getCause() : error;
        System.out.println("not ok " + stage + "/" + current + ": " + cause.toString().replaceAll("\\s+", " "));
    }

    /** Repeats an assertion until it holds. Any other error ends the wait. */
    static void eventually(Assertion assertion) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (true) {
            try {
                assertion.run();
                return;
            } catch (AssertionError notYet) {
                if (System.nanoTime() - deadline > 0) {
                    throw notYet;
                }
            }
            Thread.sleep(250);
        }
    }

    /** The error with which a request fails. */
    static String refusal(Callable<?> request) throws Exception {
        try {
            request.call();
        } catch (ExecutionException error) {
            return error.getCause().toString();
        }
        throw new AssertionError("the request was not refused");
    }

    static void require(boolean condition, String otherwise) {
        if (!condition) {
            throw new AssertionError(otherwise);
        }
    }

    static void equal(Object actual, Object expected, String what) {
        if (!Objects.equals(actual, expected)) {
            throw new AssertionError(what + " should be " + brief(expected) + ", but is " + brief(actual));
        }
    }

    private static String brief(Object value) {
        String text = String.valueOf(value);
        int length = text.length();
        return length < 400 ? text : text.substring(0, 200) + " ... " + text.substring(length - 150) + " (" + length + " characters)";
    }
}
