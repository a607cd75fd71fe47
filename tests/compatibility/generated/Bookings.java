import java.time.Duration;
import java.util.*;
import org.openapitools.client.*;
import org.openapitools.client.api.EventsApi;
import org.openapitools.client.model.*;

public record Bookings(EventsApi events) {
    static final String BASIN = "demo-basin";
    static final String STREAM = "concert";
    static final int ATTEMPTS_MAX = 8;

    public static void main(String[] args) throws Exception {
        var client = new ApiClient().setReadTimeout(Duration.ofSeconds(10));
        client.updateBaseUri(System.getenv().getOrDefault("LEAT_URL", "http://127.0.0.1:4437"));
        var token = System.getenv("LEAT_TOKEN");
        if (token != null) {
            client.setRequestInterceptor(request -> request.header("authorization", "Bearer " + token));
        }
        System.out.println(new Bookings(new EventsApi(client)).book("seat:14", "guest:ann"));
    }

    /** Returns false if the seat is taken. */
    public boolean book(String seat, String guest) throws ApiException, InterruptedException {
        var query = List.of(new EventQueryInner().types(List.of("booked", "cancelled")).tags(List.of(seat)));
        for (int attempt = 1; ; attempt++) {
            // Read all pages. One can be empty although more follow. `stream2` is the stream in the path.
            var read = EventsApi.APIQueryEventsRequest.newBuilder()
                .s2Basin(BASIN).stream2(STREAM).queryEventsRequest(new QueryEventsRequest().query(query));
            boolean isTaken = false;
            QueriedEvents page;
            do {
                page = events.queryEvents(read.build());
                for (Event event : page.getEvents()) {
                    isTaken = !"cancelled".equals(event.getType());
                }
                read.after(page.getNext()).history(page.getHistory());
            } while (page.getHasMore());

            // Decide.
            if (isTaken) return false;
            var booked = new EventAppendEventsInner()
                .id(UUID.randomUUID().toString()).type("booked").tags(List.of(seat, guest));

            // Append. After 412, another command was faster, so read and decide again.
            var unchanged = new EventAppendCondition()
                .failIfEventsMatch(query).after(page.getHead()).history(page.getHistory());
            try {
                append(new EventAppend().events(List.of(booked)).condition(unchanged));
                return true;
            } catch (ApiException error) {
                if (error.getCode() != 412 || attempt == ATTEMPTS_MAX) throw error;
            }
        }
    }

    /** Retries the same request, which the id of its first event makes idempotent. */
    private void append(EventAppend body) throws ApiException, InterruptedException {
        var request = EventsApi.APIAppendEventsRequest.newBuilder()
            .s2Basin(BASIN).stream(STREAM).eventAppend(body).build();
        for (int attempt = 1; ; attempt++) {
            try {
                events.appendEvents(request);
                return;
            } catch (ApiException error) {
                int status = error.getCode(); // 0 if there was no response
                boolean isTransient = status == 0 || status == 408 || status == 429 || status >= 500;
                if (!isTransient || attempt == ATTEMPTS_MAX) throw error;
                Thread.sleep(50L << attempt);
            }
        }
    }
}
