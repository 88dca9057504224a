import com.fasterxml.jackson.databind.JsonNode;
import java.io.File;
import java.lang.reflect.InvocationTargetException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Comparator;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.model.Problem;

/** Makes the calls of calls.json. See operations.py. */
public class Calls {
    public static void main(String[] urls) throws Exception {
        var client = new ApiClient();
        client.updateBaseUri(urls[0]);
        var mapper = client.getObjectMapper();
        for (JsonNode call : mapper.readTree(new File("calls.json"))) {
            String tag = call.get("tag").asText();
            var api = Class.forName("org.openapitools.client.api." + tag.substring(0, 1).toUpperCase() + tag.substring(1) + "Api");
            var method = Arrays.stream(api.getMethods())
                .filter(each -> each.getName().equalsIgnoreCase(call.get("id").asText().replace("_", "")))
                .min(Comparator.comparing(each -> each.getParameterCount()))
                .orElseThrow();
            var parameters = method.getParameters();
            var arguments = new Object[parameters.length];
            for (int index = 0; index < parameters.length; index++) {
                String name = parameters[index].getName().toLowerCase().replace("_", "");
                JsonNode body = call.get("body");
                boolean isBody = name.endsWith("body") || name.equalsIgnoreCase(body.path("schema").asText());
                JsonNode value = isBody ? body.get("value") : call.get("arguments").get(name);
                if (value != null && parameters[index].getType() == File.class) {
                    arguments[index] = Files.writeString(Path.of("body"), value.asText()).toFile();
                } else if (value != null) {
                    arguments[index] = mapper.convertValue(value, mapper.constructType(parameters[index].getParameterizedType()));
                }
            }
            try {
                method.invoke(api.getConstructor(ApiClient.class).newInstance(client), arguments);
                System.out.println("ok");
            } catch (InvocationTargetException failure) {
                if (failure.getCause() instanceof ApiException error && error.getResponseBody() != null) {
                    System.out.println(mapper.readValue(error.getResponseBody(), Problem.class).getCode());
                } else {
                    System.out.println(failure.getCause().toString().replace('\n', ' '));
                }
            }
        }
    }
}
