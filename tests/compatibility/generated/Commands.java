// Runs commands on a stream of Leat, with Java 17 and the client that docs/events/other-languages.md generates.
// Copy this file into your project, and add your `package` line.

import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonInclude.Include;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.http.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Function;
import java.util.function.Predicate;
import org.openapitools.client.ApiClient;
import org.openapitools.client.model.*;

/**
 * Reads events, decides, and appends on the condition that no such event was added meanwhile. Threads can share it.
 *
 * <p>It uses the generated models, but sends its requests itself. The generated methods decode text in the charset of
 * the platform, and wait without a timeout for a body that stalls.
 */
public final class Commands {
    private static final Duration REQUEST_TIMEOUT = Duration.ofSeconds(10);
    /** How long a failing request, or a command that others overtake, is retried. */
    private static final Duration RETRY_TIME = Duration.ofSeconds(30);
    /** As {@code after}, it asks for the whole history, so the read fails if events were trimmed or have expired. */
    private static final long START = -1;

    /** What a command does if its query matches an event whose data was erased. */
    public enum ErasedEvents { FAIL, DELIVER }

    /** Why a command has failed. The call has stored nothing, unless the code is {@code outcome_unknown}. */
    public static final class Failure extends Exception {
        /** An error code of Leat, or event_lost, event_erased, outcome_unknown, or no_response if Leat sent none. */
        public final String code;
        /** The status of an error response, or 0. */
        public final int status;

        Failure(String code, int status, String message, Throwable cause) {
            super(code + ": " + message, cause);
            this.code = code;
            this.status = status;
        }

        private boolean isConflict() {
            return code.equals("condition_failed");
        }

        private boolean mayHaveEffect() {
            return status == 0 || status >= 499;
        }

        private boolean isTransient() {
            return switch (status) {
                case 408, 429 -> true;
                case 409 -> code.equals("transaction_conflict") || code.equals("no_response");
                case 501 -> false;
                default -> mayHaveEffect();
            };
        }
    }

    /** The matches up to {@code head}. If the command is stored already, they end before its events. */
    private record Matches(List<Event> events, long head, String history, boolean hasCommand) {}

    private final ApiClient client;
    private final HttpClient http;
    private final ObjectMapper json;
    private final String basin;
    private final String stream;

    /** Takes the address, the HTTP client, the object mapper and the request interceptor from {@code client}. */
    public Commands(ApiClient client, String basin, String stream) {
        this.client = client;
        this.http = client.getHttpClient();
        // By default, the mapper rounds decimals, and leaves out the entries of a map that are null.
        this.json = client.getObjectMapper()
            .enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
            .setDefaultPropertyInclusion(JsonInclude.Value.construct(Include.NON_NULL, Include.ALWAYS));
        this.basin = basin;
        this.stream = stream;
    }

    /**
     * Appends the events that {@code decision} returns for the matches of {@code query}, at most once for each id.
     *
     * <p>The decision can run several times, and must return the same events for the same matches.
     *
     * @return true if this call or an earlier one has stored the events, and false if the decision has returned none
     * @throws InterruptedException with an unknown outcome
     */
    public boolean decide(
        List<EventQueryInner> query, String id, Function<List<Event>, List<EventAppendEventsInner>> decision
    ) throws Failure, InterruptedException {
        return decide(query, id, ErasedEvents.FAIL, decision);
    }

    /** With {@link ErasedEvents#DELIVER}, the decision also gets erased events, which have their type and tags. */
    public boolean decide(
        List<EventQueryInner> query,
        String id,
        ErasedEvents erased,
        Function<List<Event>, List<EventAppendEventsInner>> decision
    ) throws Failure, InterruptedException {
        if (id == null || id.isEmpty()) throw new IllegalArgumentException("a command needs an id");
        var tag = "command:" + id;
        var items = new ArrayList<>(query);
        // An empty query matches all events, and an item would narrow it.
        if (!items.isEmpty()) items.add(new EventQueryInner().tags(List.of(tag)));

        var backoff = new Backoff();
        while (true) {
            var matches = read(items, tag, erased);
            List<EventAppendEventsInner> events;
            try {
                events = decision.apply(matches.events());
            } catch (RuntimeException error) {
                if (matches.hasCommand()) throw cannotCompare(error);
                throw error;
            }
            if (events.isEmpty()) {
                if (matches.hasCommand()) throw idInUse(id);
                return false;
            }
            // For a stored command, this repeats its append. Leat then stores nothing, and compares the events.
            var unchanged = new EventAppendCondition()
                .failIfEventsMatch(items).after(matches.head()).history(matches.history());
            try {
                append(new EventAppend().events(tagged(events, tag)).condition(unchanged));
                return true;
            } catch (Failure failure) {
                if (!failure.isConflict()) throw failure;
                if (matches.hasCommand()) throw idInUse(id);
                if (!backoff.pause()) throw failure;
            }
        }
    }

    private static Failure idInUse(String id) {
        return new Failure("id_in_use", 0, "the command " + id + " is already stored, with other events", null);
    }

    private static Failure cannotCompare(Exception cause) {
        return new Failure("id_in_use", 0, "a command with this id is already stored, and cannot be decided again", cause);
    }

    /** Copies the events with the tag of their command, which is also the id of the first one unless that has its own. */
    private static List<EventAppendEventsInner> tagged(List<EventAppendEventsInner> events, String tag) {
        var copies = new ArrayList<EventAppendEventsInner>();
        for (var event : events) {
            var tags = new ArrayList<>(Objects.requireNonNullElse(event.getTags(), List.of()));
            tags.add(tag);
            copies.add(new EventAppendEventsInner()
                .type(event.getType()).tags(tags).id(event.getId()).metadata(event.getMetadata())
                .data(event.getData()).dataBase64(event.getDataBase64()).dueAt(event.getDueAt()));
        }
        if (copies.get(0).getId() == null) copies.get(0).setId(tag);
        return copies;
    }

    private Matches read(List<EventQueryInner> query, String tag, ErasedEvents erased)
        throws Failure, InterruptedException {
        var events = new ArrayList<Event>();
        // The read continues after a lost or erased event, to find out whether the command is stored.
        Failure unreadable = null;
        var page = readPage(query, "after=" + START);
        while (true) {
            for (var event : page.getEvents()) {
                long position = event.getPosition();
                if (unreadable != null) {
                    if (event.getTags().contains(tag)) throw cannotCompare(unreadable);
                } else if (Boolean.TRUE.equals(event.getLost())) {
                    unreadable = new Failure("event_lost", 0, "the event at " + position + " is lost, and may have matched", null);
                } else if (event.getTags().contains(tag)) {
                    return new Matches(events, position - 1, page.getHistory(), true);
                } else if (Boolean.TRUE.equals(event.getErased()) && erased == ErasedEvents.FAIL) {
                    unreadable = new Failure("event_erased", 0, "the data of the event at " + position + " was erased", null);
                }
                events.add(event);
            }
            // A page can be empty although more follow.
            if (!page.getHasMore()) {
                if (unreadable != null) throw unreadable;
                return new Matches(events, page.getHead(), page.getHistory(), false);
            }
            page = readPage(query, "after=" + page.getNext() + "&history=" + page.getHistory());
        }
    }

    private EventPage readPage(List<EventQueryInner> query, String parameters) throws Failure, InterruptedException {
        var request = request("/events/query?" + parameters, new QueryEventsRequest().query(query));
        var backoff = new Backoff();
        while (true) {
            try {
                return send(request, EventPage.class, page -> page.getHead() != null && page.getHasMore() != null);
            } catch (Failure failure) {
                if (!failure.isTransient() || !backoff.pause()) throw failure;
            }
        }
    }

    /** Retries the same request, which the id of its first event makes idempotent. */
    private void append(EventAppend body) throws Failure, InterruptedException {
        var request = request("/events", body);
        var backoff = new Backoff();
        boolean mayBeStored = false;
        while (true) {
            try {
                send(request, EventsAppended.class, appended -> appended.getFirst() != null);
                return;
            } catch (Failure failure) {
                mayBeStored |= failure.mayHaveEffect();
                if (failure.isTransient() && backoff.pause()) continue;
                // A conflict also settles the earlier attempts, because they had the same id and condition.
                if (!mayBeStored || failure.isConflict()) throw failure;
                throw new Failure("outcome_unknown", 0, "the events may be stored: retry with the same id", failure);
            }
        }
    }

    private HttpRequest request(String route, Object body) {
        var url = client.getBaseUri().replaceAll("/$", "") + "/v1/streams/" + ApiClient.urlEncode(stream) + route;
        var request = HttpRequest.newBuilder(URI.create(url))
            .header("s2-basin", basin).header("content-type", "application/json");
        try {
            request.POST(HttpRequest.BodyPublishers.ofByteArray(json.writeValueAsBytes(body)));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        if (client.getRequestInterceptor() != null) client.getRequestInterceptor().accept(request);
        return request.build();
    }

    /** Sends a request once. A gateway can respond with 200 although Leat has crashed, so only the body proves a success. */
    private <T> T send(HttpRequest request, Class<T> type, Predicate<T> isFromLeat) throws Failure, InterruptedException {
        var pending = http.sendAsync(request, HttpResponse.BodyHandlers.ofByteArray());
        HttpResponse<byte[]> response;
        try {
            response = pending.get(REQUEST_TIMEOUT.toMillis(), TimeUnit.MILLISECONDS);
        } catch (ExecutionException | TimeoutException error) {
            throw new Failure("no_response", 0, "the request to " + request.uri() + " has failed", error);
        } finally {
            pending.cancel(true);
        }
        int status = response.statusCode();
        var foreignBody = "a response with the status " + status + " does not come from Leat";
        if (status < 300) {
            return parse(response.body(), type).filter(isFromLeat)
                .orElseThrow(() -> new Failure("no_response", 0, foreignBody, null));
        }
        throw parse(response.body(), EventsDeclined.class).filter(error -> error.getCode() != null)
            .map(error -> new Failure(error.getCode(), status, error.getMessage(), null))
            .orElseGet(() -> new Failure("no_response", status, foreignBody, null));
    }

    private <T> Optional<T> parse(byte[] body, Class<T> type) {
        try {
            return Optional.ofNullable(json.readValue(body, type));
        } catch (IOException malformed) {
            return Optional.empty();
        }
    }

    /** Exponential backoff with jitter. */
    private static final class Backoff {
        private final long began = System.nanoTime();
        private long pauseMs = 20;

        /** Returns false at once if the time for retries is over. */
        boolean pause() throws InterruptedException {
            if (System.nanoTime() - began > RETRY_TIME.toNanos()) return false;
            Thread.sleep(pauseMs / 2 + ThreadLocalRandom.current().nextLong(pauseMs));
            pauseMs = Math.min(2 * pauseMs, 1_000);
            return true;
        }
    }
}
