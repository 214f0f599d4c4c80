// Holds the lock "report" through the JSON API.
//
// usage: java LockExample.java HOST:PORT

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;

public class LockExample {
    static final HttpClient CLIENT = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    static String endpoint;

    static CompletableFuture<String> call(String method, String body) {
        var request = HttpRequest.newBuilder(URI.create("http://" + endpoint + "/v3/concur/locks/" + method));
        return CLIENT.sendAsync(request.POST(HttpRequest.BodyPublishers.ofString(body)).build(), HttpResponse.BodyHandlers.ofString())
            .thenApply(response -> {
                if (response.statusCode() != 200) throw new IllegalStateException(method + ": " + response.body());
                return response.body();
            });
    }

    /** The standard library has no JSON parser. Leases and sequencers contain nothing that JSON escapes. */
    static String field(String json, String name) {
        return Pattern.compile("\"" + name + "\":\"([^\"]*)\"").matcher(json).results().findFirst().orElseThrow().group(1);
    }

    public static void main(String[] arguments) throws Exception {
        endpoint = arguments[0];
        var lease = field(call("session/open", "{\"ttl_s\":10,\"lock_delay_s\":5}").get(), "lease");
        var session = "{\"lease\":\"" + lease + "\"}";
        try {
            var acquisition = call("acquire", "{\"name\":\"report\",\"lease\":\"" + lease + "\"}");
            String sequencer = null;
            while (sequencer == null) {
                try {
                    sequencer = field(acquisition.get(3, TimeUnit.SECONDS), "sequencer");
                } catch (TimeoutException stillWaiting) {
                    // A waiter renews its session, as a holder does.
                    call("session/keepalive", session).get();
                }
            }
            // Send the token or the sequencer with each request. The resource compares the token, or makes this call.
            if (!call("check", "{\"sequencer\":\"" + sequencer + "\"}").get().contains("\"held\":true")) {
                throw new IllegalStateException("the lock was lost");
            }
            System.out.println("held with sequencer " + sequencer);
        } finally {
            call("session/close", session).get();
        }
    }
}
