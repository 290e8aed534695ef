// Appends a line to the key `notes`, without losing the lines of other writers. Needs only the standard library.
//
//     java Append.java TEXT
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;

public class Append {
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    /** Returns the response. Throws unless the status is a success, or {@code tolerated}. */
    static HttpResponse<String> send(HttpRequest.Builder request, int tolerated) throws Exception {
        var response = CLIENT.send(request.timeout(Duration.ofSeconds(10)).build(), HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() / 100 != 2 && response.statusCode() != tolerated) {
            throw new IOException("status " + response.statusCode() + ": " + response.body());
        }
        return response;
    }

    public static void main(String[] arguments) throws Exception {
        var url = URI.create(System.getenv().getOrDefault("REVGATE_ENDPOINT", "http://localhost:2379") + "/kv/notes");
        while (true) {
            var current = send(HttpRequest.newBuilder(url), 404);
            var exists = current.statusCode() != 404;
            var notes = (exists ? current.body() : "") + String.join(" ", arguments) + "\n";
            var revision = exists ? current.headers().firstValue("ETag").orElseThrow() : "0";
            var put = HttpRequest.newBuilder(url).header("If-Match", revision).PUT(HttpRequest.BodyPublishers.ofString(notes));
            // Status 412 means that another client has written since the read.
            if (send(put, 412).statusCode() != 412) {
                System.out.print(notes);
                return;
            }
        }
    }
}
