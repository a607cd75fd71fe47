// The bank in Go that test_commands.py runs. That file describes its arguments and output.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"

	leat "check/leat-go"
)

var account = []string{"account:zoë"}

func main() {
	settings := leat.NewConfiguration()
	settings.Servers = leat.ServerConfigurations{{URL: os.Getenv("LEAT_URL")}}
	ctx := context.WithValue(context.Background(), leat.ContextAccessToken, os.Getenv("LEAT_TOKEN"))
	commands := leat.Commands{Client: leat.NewAPIClient(settings), Basin: "bank-basin", Stream: os.Args[1]}

	isStored, err := run(ctx, commands, os.Args[2], os.Args[3])
	var failure *leat.CommandError
	switch {
	case errors.As(err, &failure):
		fmt.Println(failure.Code)
	case err != nil:
		log.Fatal(err)
	default:
		fmt.Println(isStored)
	}
}

func run(ctx context.Context, commands leat.Commands, id, action string) (bool, error) {
	if action == "copy" {
		commands.DeliverErased = true
		return commands.Decide(ctx, nil, id, copyAll)
	}
	amount, err := strconv.Atoi(action)
	if err != nil {
		return false, err
	}
	return commands.Decide(ctx, []leat.EventQueryInner{{Tags: account}}, id, book(amount))
}

func book(amount int) leat.Decision {
	return func(events []leat.Event) ([]leat.EventAppendEventsInner, error) {
		balance := amount
		for _, event := range events {
			var booked int
			if err := json.Unmarshal(event.GetData(), &booked); err != nil {
				return nil, err
			}
			balance += booked
		}
		if balance < 0 {
			return nil, nil
		}
		return []leat.EventAppendEventsInner{{Type: "booked", Tags: account, Data: amount}}, nil
	}
}

func copyAll(events []leat.Event) ([]leat.EventAppendEventsInner, error) {
	var copies []leat.EventAppendEventsInner
	for _, event := range events {
		copies = append(copies, leat.EventAppendEventsInner{Type: "copied", Tags: event.Tags, Data: event.Data})
	}
	return copies, nil
}
