package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"

	leat "check/leat-go"
)

func main() {
	settings := leat.NewConfiguration()
	settings.Servers = leat.ServerConfigurations{{URL: cmp.Or(os.Getenv("LEAT_URL"), "http://127.0.0.1:4437")}}
	if token := os.Getenv("LEAT_TOKEN"); token != "" {
		settings.AddDefaultHeader("authorization", "Bearer "+token)
	}
	concert := leat.Commands{Client: leat.NewAPIClient(settings), Basin: "demo-basin", Stream: "concert"}
	isBooked, err := book(context.Background(), concert, "request-1", "seat:14", "guest:ann")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(isBooked)
}

// book returns false if the seat is taken.
func book(ctx context.Context, concert leat.Commands, requestID, seat, guest string) (bool, error) {
	query := []leat.EventQueryInner{{Types: []string{"booked", "cancelled"}, Tags: []string{seat}}}
	return concert.Decide(ctx, query, requestID, func(events []leat.Event) ([]leat.EventAppendEventsInner, error) {
		if len(events) > 0 && events[len(events)-1].GetType() == "booked" {
			return nil, nil
		}
		return []leat.EventAppendEventsInner{{Type: "booked", Tags: []string{seat, guest}}}, nil
	})
}
