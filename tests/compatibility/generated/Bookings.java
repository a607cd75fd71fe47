import java.util.List;
import org.openapitools.client.ApiClient;
import org.openapitools.client.model.*;

public record Bookings(Commands concert) {
    public static void main(String[] args) throws Exception {
        var client = new ApiClient();
        client.updateBaseUri(System.getenv().getOrDefault("LEAT_URL", "http://127.0.0.1:4437"));
        var token = System.getenv("LEAT_TOKEN");
        if (token != null) {
            client.setRequestInterceptor(request -> request.header("authorization", "Bearer " + token));
        }
        var bookings = new Bookings(new Commands(client, "demo-basin", "concert"));
        System.out.println(bookings.book("request-1", "seat:14", "guest:ann"));
    }

    /** Returns false if the seat is taken. */
    public boolean book(String requestId, String seat, String guest) throws Commands.Failure, InterruptedException {
        var query = List.of(new EventQueryInner().types(List.of("booked", "cancelled")).tags(List.of(seat)));
        return concert.decide(query, requestId, events -> {
            boolean isTaken = !events.isEmpty() && events.get(events.size() - 1).getType().equals("booked");
            if (isTaken) return List.of();
            return List.of(new EventAppendEventsInner().type("booked").tags(List.of(seat, guest)));
        });
    }
}
