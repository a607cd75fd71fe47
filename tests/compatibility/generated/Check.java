import java.nio.file.Files;
import java.util.*;
import org.openapitools.client.*;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

/** Uses the generated Java client. */
public class Check {
    static final String BASIN = "java-basin";
    static final String STREAM = "concert";
    static final long DUE_AT = 4_000_000_000_000L;
    static final RetentionPolicy FOREVER = new RetentionPolicy().infinite(Map.of());
    static final ApiClient client = new ApiClient();

    public static void main(String[] args) throws Exception {
        client.updateBaseUri(System.getenv("LEAT_URL"));
        client.setRequestInterceptor(request -> request.header("authorization", "Bearer " + System.getenv("LEAT_TOKEN")));
        new BasinsApi(client).createBasin(new CreateBasinRequest().basin(BASIN), null);
        var streams = new StreamsApi(client);
        var config = new StreamConfig().retentionPolicy(FOREVER);
        streams.createStream(new CreateStreamRequest().stream(STREAM).config(config), null, BASIN, null);
        assert streams.getStreamConfig(STREAM, BASIN, null).getRetentionPolicy().equals(FOREVER);

        recordsAreAppendedAndRead();
        aConditionFailsAtTheFirstMatch();
        aBatchAndANewValueOfAnEnumAreParsed();
        aTimerKeepsItsTime();
        aFeedKeepsTheSettingsThatAreLeftOut();
        aTokenIsListedWithItsScope();
        aDurableStreamTakesJson();
        assert streams.deleteStream(STREAM, null, BASIN, null) == null;
    }

    static List<Event> tagged(String... tags) throws ApiException {
        var read = EventsApi.APIReadEventsRequest.newBuilder().s2Basin(BASIN).stream2(STREAM);
        return new EventsApi(client).readEvents(read.tag(List.of(tags)).backwards(true).build()).getEvents();
    }

    static void recordsAreAppendedAndRead() throws Exception {
        var records = new RecordsApi(client);
        var input = new AppendInput().addRecordsItem(new AppendInputRecordsInner().body("hello"));
        records.append(RecordsApi.APIAppendRequest.newBuilder().s2Basin(BASIN).stream(STREAM).appendInput(input).build());
        var batch = records.read(RecordsApi.APIReadRequest.newBuilder().s2Basin(BASIN).stream(STREAM).seqNum(0L).build());
        assert batch.getRecords().get(0).getBody().equals("hello");
    }

    static void aConditionFailsAtTheFirstMatch() throws Exception {
        var events = new EventsApi(client);
        var tags = List.of("seat:1", "guest:ann");
        var query = List.of(new EventQueryInner().tags(tags));
        var page = events.queryEvents(EventsApi.APIQueryEventsRequest.newBuilder()
            .s2Basin(BASIN).stream2(STREAM).after(-1L).queryEventsRequest(new QueryEventsRequest().query(query)).build());
        var body = new EventAppend()
            .addEventsItem(new EventAppendEventsInner().type("booked").tags(tags))
            .condition(new EventAppendCondition().failIfEventsMatch(query).after(page.getHead()).history(page.getHistory()));
        var request = EventsApi.APIAppendEventsRequest.newBuilder().s2Basin(BASIN).stream(STREAM).eventAppend(body).build();
        events.appendEvents(request);
        try {
            events.appendEvents(request);
        } catch (ApiException error) {
            assert error.getCode() == 412;
        }
        assert tagged("seat:1", "guest:ann").size() == 1;
    }

    static void aBatchAndANewValueOfAnEnumAreParsed() throws Exception {
        var json = client.getObjectMapper();
        var batch = """
            {"subscription_id":"s","basin":"b","feed":"f","history":"h","next_position":42,
             "events":[{"position":41,"type":null,"tags":[],"expired":30}]}""";
        assert json.readValue(batch, EventBatch.class).getEvents().get(0).getExpired() == 30;
        var record = json.readValue("{\"position\":0,\"type\":\"new\"}", DeliveredRecord.class);
        assert record.getType() == DeliveredRecord.TypeEnum.UNKNOWN_DEFAULT_OPEN_API;
        assert json.readValue("\"new\"", MetricUnit.class) == MetricUnit.UNKNOWN_DEFAULT_OPEN_API;
    }

    static void aTimerKeepsItsTime() throws Exception {
        var timer = new EventAppendEventsInner().type("reminder").tags(List.of("timer")).dueAt(DUE_AT);
        new EventsApi(client).appendEvents(STREAM, new EventAppend().addEventsItem(timer), BASIN, null, null);
        assert tagged("timer").get(0).getDueAt() == DUE_AT;

        var subscriptions = new SubscriptionsApi(client);
        var settings = new SubscriptionSettings()
            .url(client.getBaseUri() + "/unused").stream(STREAM).when(SubscriptionSettings.WhenEnum.DUE);
        subscriptions.createBasinSubscription(BASIN, "reminders", settings);
        assert subscriptions.listWaitingTimers(BASIN, "reminders", null, null).getTimers().size() == 1;
        subscriptions.changeBasinSubscription(BASIN, "reminders", new SubscriptionChange().resend("all"));
    }

    static void aFeedKeepsTheSettingsThatAreLeftOut() throws Exception {
        var feeds = new FeedsApi(client);
        feeds.enableBasinFeed(BASIN, new FeedSettings().history(true).retentionPolicy(FOREVER));
        assert feeds.enableBasinFeed(BASIN, new FeedSettings().retentionPolicy(FOREVER)).getHistory();
    }

    static void aTokenIsListedWithItsScope() throws Exception {
        var access = new AccessApi(client);
        var scope = new Scope()
            .basins(new Names().exact(BASIN)).streams(new Names().prefix("")).addOpsItem(Scope.OpsEnum.READ);
        access.issueAccessToken(new IssueAccessTokenRequest().id("reader").scope(scope));
        var listed = access.listAccessTokens(null, null, null).getAccessTokens().get(0);
        assert listed.getScope().getBasins().equals(scope.getBasins());
    }

    static void aDurableStreamTakesJson() throws Exception {
        var durable = new DurableStreamsApi(client);
        durable.createStreamAtPath(DurableStreamsApi.APICreateStreamAtPathRequest.newBuilder().path("j").body(List.of()).build());
        durable.appendAtPath(DurableStreamsApi.APIAppendAtPathRequest.newBuilder().path("j").body(List.of(1, 2)).build());
        var messages = durable.readAtPath(DurableStreamsApi.APIReadAtPathRequest.newBuilder().path("j").build());
        assert Files.readString(messages.toPath()).equals("[1,2]");
    }
}
