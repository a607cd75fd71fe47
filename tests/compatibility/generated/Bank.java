import java.math.BigDecimal;
import java.util.*;
import org.openapitools.client.ApiClient;
import org.openapitools.client.model.*;

/** The bank in Java that test_commands.py runs. That file describes its arguments and output. */
public class Bank {
    static final List<String> ACCOUNT = List.of("account:zoë");

    public static void main(String[] args) throws Exception {
        var client = new ApiClient();
        client.updateBaseUri(System.getenv("LEAT_URL"));
        client.setRequestInterceptor(request -> request.header("authorization", "Bearer " + System.getenv("LEAT_TOKEN")));
        var commands = new Commands(client, "bank-basin", args[0]);
        var id = args[1];
        var action = args[2];
        try {
            System.out.println(action.equals("copy") ? copy(commands, id) : book(commands, id, new BigDecimal(action)));
        } catch (Commands.Failure failure) {
            System.out.println(failure.code);
        }
    }

    static boolean book(Commands commands, String id, BigDecimal amount) throws Exception {
        return commands.decide(List.of(new EventQueryInner().tags(ACCOUNT)), id, events -> {
            var balance = amount;
            for (var event : events) balance = balance.add(new BigDecimal(event.getData().toString()));
            if (balance.signum() < 0) return List.of();
            return List.of(new EventAppendEventsInner().type("booked").tags(ACCOUNT).data(amount));
        });
    }

    static boolean copy(Commands commands, String id) throws Exception {
        return commands.decide(List.of(), id, Commands.ErasedEvents.DELIVER, events -> events.stream()
            .map(event -> new EventAppendEventsInner().type("copied").tags(event.getTags()).data(event.getData()))
            .toList());
    }
}
