import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.KvApi;
import org.openapitools.client.api.LocksApi;
import org.openapitools.client.api.TransactionsApi;
import org.openapitools.client.model.*;

public class Main {
    /** Calls an operation with its first argument, and null for each optional parameter that `others` does not set. */
    static Object call(Object api, String name, Object first, Object... others) throws Exception {
        var overloads = Arrays.stream(api.getClass().getMethods()).filter(method -> method.getName().equals(name));
        var method = overloads.min(java.util.Comparator.comparing(each -> each.getParameterCount())).orElseThrow();
        var names = Arrays.stream(method.getParameters()).map(parameter -> parameter.getName()).toList();
        var arguments = new Object[names.size()];
        arguments[0] = first;
        for (int index = 0; index < others.length; index += 2) arguments[names.indexOf(others[index])] = others[index + 1];
        return method.invoke(api, arguments);
    }

    static byte[] read(KvApi kv, String key) throws Exception {
        return Files.readAllBytes(((File) call(kv, "getValue", key)).toPath());
    }

    static List<BatchOperation> write(String key) {
        return List.of(
            new BatchOperation(new BatchOperationPut().op(BatchOperationPut.OpEnum.PUT).key(key).value(List.of("x"))),
            new BatchOperation(new BatchOperationGet().op(BatchOperationGet.OpEnum.GET).key(key)));
    }

    public static void main(String[] urls) throws Exception {
        var client = new ApiClient();
        client.updateBaseUri(urls[0]);
        var kv = new KvApi(client);
        byte[] binary = {0, -1, -2, '"'};
        var file = Files.write(Path.of("value"), binary).toFile();
        call(kv, "putValue", "a/b c", "body", file, "ifNoneMatch", "*");
        assert Arrays.equals(read(kv, "a/b c"), binary);
        Problem problem = null;
        try {
            call(kv, "putValue", "a/b c", "body", file, "ifNoneMatch", "*");
        } catch (java.lang.reflect.InvocationTargetException failure) {
            problem = client.getObjectMapper().readValue(((ApiException) failure.getCause()).getResponseBody(), Problem.class);
        }
        assert Code.fromValue(problem.getCode()) == Code.PRECONDITION_FAILED;
        call(kv, "deleteValue", "a/b c");

        var batch = (BatchResults) call(kv, "runBatch", new Batch().ops(write("json")));
        assert batch.getResults().get(1).getValue().equals("[\"x\"]") && new String(read(kv, "json")).equals("[\"x\"]");
        call(kv, "patchValue", "json", "requestBody", List.of(Map.of("op", "add", "path", "/-", "value", 2)));
        assert new String(read(kv, "json")).equals("[\"x\",2]");
        var txn = new Txn().addIfItem(new TxnComparison().key("strong/a").exists(false)).then(write("strong/a"));
        assert ((TxnResults) call(new TransactionsApi(client), "runTxn", txn)).getSucceeded();
        var locks = new LocksApi(client);
        var acquire = new AcquireLock().key("strong/lock").holder("a").ttl(new TimeToLive("1m"));
        assert ((LockLease) call(locks, "acquireLock", acquire)).getTtlMs() == 60_000;
        assert ((LockReleased) call(locks, "releaseLock", new ReleaseLock().key("strong/lock").holder("a"))).getReleased();
    }
}
