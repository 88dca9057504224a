// Takes a lock, and adds 1 to a key 100 times. Usage: java Client.java URL...

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.UnaryOperator;
import java.util.regex.Pattern;

public record Client(String[] nodes, AtomicInteger current, HttpClient http) {
    record Response(int status, String etag, String body, long sent) {
        /** Returns a number or a boolean of a lease or a problem. Use a JSON library for other bodies. */
        String field(String name) {
            var found = Pattern.compile("\"" + name + "\":(\\w+)").matcher(body);
            return found.find() ? found.group(1) : "0";
        }

        long nanos(String name) { return Long.parseLong(field(name)) * 1_000_000; }

        /** A refusal has no ttl_ms, so it ends the lease. */
        long leaseEnd() { return sent + nanos("waited_ms") + nanos("ttl_ms"); }
    }

    /** Repeats a request at one node after another. A write needs an Idempotency-Key, unless it is for a lock. */
    Response send(String method, String path, String body, String... headers) {
        for (long start = System.nanoTime(); System.nanoTime() - start < Duration.ofMinutes(5).toNanos(); ) {
            int node = current.get();
            var request = HttpRequest.newBuilder(URI.create(nodes[node] + path))
                .method(method, HttpRequest.BodyPublishers.ofString(body))
                .timeout(Duration.ofSeconds(5)); // longer than a node's timeout of 2 s plus the wait for a lock
            if (headers.length > 0) request.headers(headers);
            try {
                long sent = System.nanoTime();
                var reply = http.send(request.build(), HttpResponse.BodyHandlers.ofString());
                var result = new Response(reply.statusCode(), reply.headers().firstValue("ETag").orElse(""), reply.body(), sent);
                // A server error without the field comes from a proxy.
                String retryable = result.status < 400 ? "false" : result.field("retryable");
                if (retryable.equals("false") || (result.status < 500 && !retryable.equals("true"))) return result;
            } catch (IOException lost) {
                // The next node gets the same request.
            } catch (InterruptedException interrupted) {
                throw new IllegalStateException("the outcome is unknown", interrupted);
            }
            current.compareAndSet(node, (node + 1) % nodes.length);
            LockSupport.parkNanos(Duration.ofMillis(100).toNanos());
        }
        throw new IllegalStateException("no node has responded, so the outcome is unknown");
    }

    /** Replaces a value with change(value), exactly once. An absent key has the value "". */
    void update(String path, UnaryOperator<String> change) {
        while (true) {
            var read = send("GET", path, "");
            check(read.status == 200 || read.status == 404, read.body);
            var value = change.apply(read.status == 200 ? read.body : "");
            var written = send("PUT", path, value, "If-Match", read.etag, "Idempotency-Key", UUID.randomUUID().toString());
            check(written.status < 300 || written.status == 412, written.body);
            if (written.status != 412) return;
        }
    }

    /** Runs work, which must stop as soon as its argument returns false. */
    void withLock(String key, Consumer<BooleanSupplier> work) {
        var lock = "{\"key\": \"%s\", \"holder\": \"%s\"".formatted(key, UUID.randomUUID());
        try {
            var first = send("POST", "/locks/acquire", lock + ", \"ttl\": \"15s\", \"wait\": \"2s\", \"keep_place\": true}");
            check(first.status == 200, first.body);
            var end = new AtomicLong(first.leaseEnd());
            var renewals = new Thread(() -> {
                // The release also ends this loop.
                for (var lease = first; lease.status == 200; end.set(lease.leaseEnd())) {
                    LockSupport.parkNanos(lease.nanos("renew_after_ms"));
                    lease = send("POST", "/locks/renew", lock + ", \"ttl\": \"15s\"}");
                }
            });
            renewals.setDaemon(true);
            renewals.start();
            work.accept(() -> System.nanoTime() - end.get() < 0);
        } finally {
            send("POST", "/locks/release", lock + "}");
        }
    }

    static void check(boolean holds, String problem) {
        if (!holds) throw new IllegalStateException(problem);
    }

    public static void main(String[] nodes) {
        var client = new Client(nodes, new AtomicInteger(), HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build());
        client.withLock("strong/job", isHeld -> {
            for (int round = 0; round < 100; round++) {
                check(isHeld.getAsBoolean(), "the lock is lost");
                client.update("/kv/strong/count", value -> String.valueOf(value.isEmpty() ? 1 : Long.parseLong(value) + 1));
            }
        });
    }
}
