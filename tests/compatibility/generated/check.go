// Uses the generated Go client.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"

	leat "check/leat-go"
)

const (
	basin  = "go-basin"
	stream = "concert"
	dueAt  = 4_000_000_000_000
)

func must[T any](value T, _ *http.Response, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func expect(holds bool, what string) {
	if !holds {
		log.Panicf("expected %s", what)
	}
}

func main() {
	settings := leat.NewConfiguration()
	settings.Servers = leat.ServerConfigurations{{URL: os.Getenv("LEAT_URL")}}
	settings.AddDefaultHeader("s2-basin", basin)
	client := leat.NewAPIClient(settings)
	ctx := context.WithValue(context.Background(), leat.ContextAccessToken, os.Getenv("LEAT_TOKEN"))

	must(client.BasinsAPI.CreateBasin(ctx).CreateBasinRequest(*leat.NewCreateBasinRequest(basin)).Execute())
	config := leat.NewStreamConfig()
	config.SetRetentionPolicy(leat.RetentionPolicy{Infinite: map[string]any{}})
	creation := leat.NewCreateStreamRequest(stream)
	creation.SetConfig(*config)
	must(client.StreamsAPI.CreateStream(ctx).CreateStreamRequest(*creation).Execute())
	stored := must(client.StreamsAPI.GetStreamConfig(ctx, stream).Execute())
	expect(stored.GetRetentionPolicy().Infinite != nil, "an infinite retention")

	checkRecords(ctx, client.RecordsAPI)
	checkEvents(ctx, client.EventsAPI)
	checkParsing()
	must(client.StreamsAPI.DeleteStream(ctx, stream).Execute())
}

func checkParsing() {
	body := `{"subscription_id":"s","basin":"b","feed":"f","history":"h","next_position":43,"events":[
		{"position":41,"type":null,"tags":[],"expired":30},
		{"position":42,"timestamp":1,"type":"paid","tags":[],"data":1541815603606036481}]}`
	var batch leat.EventBatch
	expect(json.Unmarshal([]byte(body), &batch) == nil, "a batch")
	expect(string(batch.Events[1].GetData()) == "1541815603606036481", "an exact number")
	var config leat.StreamConfig
	expect(json.Unmarshal([]byte(`{"storage_class":"new"}`), &config) == nil, "that an enum accepts a new value")
}

func checkRecords(ctx context.Context, records *leat.RecordsAPIService) {
	input := leat.NewAppendInput([]leat.AppendInputRecordsInner{{Body: leat.PtrString("hello")}})
	must(records.Append(ctx, stream).AppendInput(*input).Execute())
	batch := must(records.Read(ctx, stream).SeqNum(0).Execute())
	expect(batch.Records[0].GetBody() == "hello", "the appended record")
}

func checkEvents(ctx context.Context, events *leat.EventsAPIService) {
	tags := []string{"seat:1", "guest:ann"}
	query := []leat.EventQueryInner{{Tags: tags}}
	before := must(events.QueryEvents(ctx, stream).QueryEventsRequest(leat.QueryEventsRequest{Query: query}).Execute())
	expect(len(before.Events) == 0, "a free seat")

	timer := leat.EventAppendEventsInner{Type: "held", Tags: tags, DueAt: dueAt}
	body := leat.NewEventAppend([]leat.EventAppendEventsInner{timer})
	body.SetCondition(leat.EventAppendCondition{FailIfEventsMatch: query, After: before.Head, History: before.History})
	request := events.AppendEvents(ctx, stream).EventAppend(*body)
	appended := must(request.Execute())

	_, response, err := request.Execute()
	var refusal *leat.GenericOpenAPIError
	expect(errors.As(err, &refusal) && response.StatusCode == http.StatusPreconditionFailed, "the status 412")
	expect(*refusal.Model().(leat.EventsDeclined).Position == appended.First, "the position of the conflict")

	page := must(events.ReadEvents(ctx, stream).Tag(tags).Backwards(true).Execute())
	expect(len(page.Events) == 1 && page.Events[0].GetDueAt() == dueAt, "one timer with its time")
	reads := leat.QueryEventsRequest{Reads: []leat.QueryEventsRequestReadsInner{{Query: query}}}
	several := must(events.QueryEvents(ctx, stream).QueryEventsRequest(reads).Execute())
	expect(len(several.Pages[0].Events) == 1, "a page for each read")
}
