// Runs commands on a stream of Leat.
// Copy this file into the folder of the client that docs/events/other-languages.md generates.

package leat

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"
)

const (
	requestTimeout = 10 * time.Second
	// How long a failing request, or a command that others overtake, is retried.
	retryTime = 30 * time.Second
	// As `after`, it asks for the whole history, so the read fails if events were trimmed or have expired.
	startPosition = -1
)

// Commands reads events, decides, and appends on the condition that no such event was added meanwhile.
// Goroutines can share it.
type Commands struct {
	Client *APIClient
	Basin  string
	Stream string
	// DeliverErased gives a decision erased events, which have their type and tags. Otherwise they fail the command.
	DeliverErased bool
}

// Decision returns the events to append, or none to refuse the command.
// It can run several times, and must return the same events for the same matches.
type Decision func(matches []Event) ([]EventAppendEventsInner, error)

// CommandError says why a command has failed. The call has stored nothing, unless the code is "outcome_unknown".
type CommandError struct {
	// An error code of Leat, or "event_lost", "event_erased", "outcome_unknown", or "no_response" if Leat sent none.
	Code string
	// The status of an error response, or 0.
	Status int
	cause  error
}

func (e *CommandError) Error() string { return e.Code + ": " + e.cause.Error() }

func (e *CommandError) Unwrap() error { return e.cause }

func (e *CommandError) isConflict() bool { return e.Code == "condition_failed" }

func (e *CommandError) mayHaveEffect() bool { return e.Status == 0 || e.Status >= 499 }

func (e *CommandError) isTransient() bool {
	switch e.Status {
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	case http.StatusConflict:
		return e.Code == "transaction_conflict" || e.Code == "no_response"
	case http.StatusNotImplemented:
		return false
	default:
		return e.mayHaveEffect()
	}
}

func commandError(code, format string, values ...any) *CommandError {
	return &CommandError{Code: code, cause: fmt.Errorf(format, values...)}
}

// Decide appends the events that decision returns for the matches of query, at most once for each id.
// It returns true if this call or an earlier one has stored the events, and false if the decision has returned none.
func (c Commands) Decide(ctx context.Context, query []EventQueryInner, id string, decision Decision) (bool, error) {
	if id == "" {
		return false, errors.New("a command needs an id")
	}
	tag := "command:" + id
	items := append([]EventQueryInner{}, query...)
	// An empty query matches all events, and an item would narrow it.
	if len(items) > 0 {
		items = append(items, EventQueryInner{Tags: []string{tag}})
	}

	retries := newBackoff()
	for {
		found, err := c.read(ctx, items, tag)
		if err != nil {
			return false, err
		}
		events, err := decision(found.events)
		if err != nil {
			if found.hasCommand {
				return false, cannotCompare(err)
			}
			return false, err
		}
		if len(events) == 0 {
			if found.hasCommand {
				return false, idInUse(id)
			}
			return false, nil
		}
		// For a stored command, this repeats its append. Leat then stores nothing, and compares the events.
		unchanged := EventAppendCondition{FailIfEventsMatch: items, History: found.history}
		unchanged.SetAfter(found.head)
		body := NewEventAppend(tagged(events, tag))
		body.SetCondition(unchanged)
		switch failure := c.append(ctx, *body); {
		case failure == nil:
			return true, nil
		case failure.isConflict() && found.hasCommand:
			return false, idInUse(id)
		case !failure.isConflict() || !retries.pause(ctx):
			return false, failure
		}
	}
}

func idInUse(id string) error {
	return commandError("id_in_use", "the command %s is already stored, with other events", id)
}

// cannotCompare does not wrap its reason, because errors.Is would then take a stored command for a refused one.
func cannotCompare(reason error) error {
	return commandError("id_in_use", "a command with this id is already stored, and cannot be decided again: %v", reason)
}

// tagged copies the events with the tag of their command, which is also the id of the first one unless that has its own.
func tagged(events []EventAppendEventsInner, tag string) []EventAppendEventsInner {
	copies := slices.Clone(events)
	for index, event := range events {
		copies[index].Tags = append(slices.Clone(event.Tags), tag)
	}
	if copies[0].GetId() == "" {
		copies[0].SetId(tag)
	}
	return copies
}

// The matches up to head. If the command is stored already, they end before its events.
type commandMatches struct {
	events     []Event
	head       int64
	history    NullableString
	hasCommand bool
}

func (c Commands) read(ctx context.Context, query []EventQueryInner, tag string) (*commandMatches, error) {
	found := &commandMatches{head: startPosition}
	// The read continues after a lost or erased event, to find out whether the command is stored.
	var unreadable error
	for {
		page, err := c.readPage(ctx, query, found.head, found.history.Get())
		if err != nil {
			return nil, err
		}
		found.head = page.GetHead()
		found.history = page.History
		for _, event := range page.Events {
			switch {
			case unreadable != nil:
				if slices.Contains(event.Tags, tag) {
					return nil, cannotCompare(unreadable)
				}
			case event.GetLost():
				unreadable = commandError("event_lost", "the event at %d is lost, and may have matched", event.Position)
			case slices.Contains(event.Tags, tag):
				found.head = event.Position - 1
				found.hasCommand = true
				return found, nil
			case event.GetErased() && !c.DeliverErased:
				unreadable = commandError("event_erased", "the data of the event at %d was erased", event.Position)
			}
			found.events = append(found.events, event)
		}
		// A page can be empty although more follow.
		if !page.GetHasMore() {
			return found, unreadable
		}
	}
}

func (c Commands) readPage(ctx context.Context, query []EventQueryInner, after int64, history *string) (*QueriedEvents, error) {
	retries := newBackoff()
	for {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		request := c.Client.EventsAPI.QueryEvents(attempt, c.Stream).Basin(c.Basin).After(after)
		if history != nil {
			request = request.History(*history)
		}
		page, response, err := request.QueryEventsRequest(QueryEventsRequest{Query: query}).Execute()
		cancel()
		if err == nil && page != nil && page.Head.Get() != nil && page.HasMore != nil {
			return page, nil
		}
		if failure := failureOf(response, err); !failure.isTransient() || !retries.pause(ctx) {
			return nil, failure
		}
	}
}

// append retries the same request, which the id of its first event makes idempotent.
func (c Commands) append(ctx context.Context, body EventAppend) *CommandError {
	// The generated client would report data that it cannot encode like a lost response.
	if _, err := json.Marshal(body); err != nil {
		return &CommandError{Code: "bad_json", cause: err}
	}
	retries := newBackoff()
	mayBeStored := false
	for {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		appended, response, err := c.Client.EventsAPI.AppendEvents(attempt, c.Stream).Basin(c.Basin).EventAppend(body).Execute()
		cancel()
		if err == nil && appended != nil {
			return nil
		}
		failure := failureOf(response, err)
		mayBeStored = mayBeStored || failure.mayHaveEffect()
		if failure.isTransient() && retries.pause(ctx) {
			continue
		}
		// A conflict also settles the earlier attempts, because they had the same id and condition.
		if !mayBeStored || failure.isConflict() {
			return failure
		}
		return commandError("outcome_unknown", "the events may be stored: retry with the same id: %w", failure)
	}
}

// failureOf describes a request that has not got the expected body.
// A gateway can respond with 200 although Leat has crashed, so err can be nil.
func failureOf(response *http.Response, err error) *CommandError {
	if err == nil {
		return commandError("no_response", "a response with the status %d does not come from Leat", response.StatusCode)
	}
	var refusal *GenericOpenAPIError
	if !errors.As(err, &refusal) || response == nil || response.StatusCode < 300 {
		return &CommandError{Code: "no_response", cause: err}
	}
	var declined EventsDeclined
	if json.Unmarshal(refusal.Body(), &declined) != nil {
		return &CommandError{Code: "no_response", Status: response.StatusCode, cause: errors.New(response.Status)}
	}
	return &CommandError{Code: declined.Code, Status: response.StatusCode, cause: errors.New(declined.Message)}
}

// Exponential backoff with jitter.
type backoff struct {
	began time.Time
	next  time.Duration
}

func newBackoff() *backoff {
	return &backoff{began: time.Now(), next: 20 * time.Millisecond}
}

// pause returns false if the time for retries is over, or the context has ended.
func (b *backoff) pause(ctx context.Context) bool {
	if time.Since(b.began) > retryTime {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(b.next/2 + rand.N(b.next)):
		b.next = min(2*b.next, time.Second)
		return true
	}
}
