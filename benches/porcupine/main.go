// Checks a history of a key-value store with Porcupine, and prints the verdict as `jepsen-lite check` does.
package main

import (
	"fmt"
	"hash/maphash"
	"log"
	"os"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// After this time the verdict is unknown.
const timeout = 20 * time.Second

type operation struct{ function, key, text string }

var seed = maphash.MakeSeed()

var model = porcupine.Model{
	PartitionEvent: partitionByKey,
	Init:           func() interface{} { return "" },
	Hash:           func(state interface{}) uint64 { return maphash.String(seed, state.(string)) },
	Step: func(state, call, end interface{}) (bool, interface{}) {
		switch op := end.(operation); op.function {
		case "get":
			return op.text == state.(string), state
		case "put":
			return true, op.text
		default:
			return true, state.(string) + op.text
		}
	},
}

func partitionByKey(events []porcupine.Event) [][]porcupine.Event {
	byKey := map[string][]porcupine.Event{}
	for _, event := range events {
		key := event.Value.(operation).key
		byKey[key] = append(byKey[key], event)
	}
	var partitions [][]porcupine.Event
	for _, partition := range byKey {
		partitions = append(partitions, partition)
	}
	return partitions
}

// Each line is like {:process 0, :type :ok, :f :get, :key "4", :value "x 0 1 y"}.
func parse(history string) []porcupine.Event {
	var events []porcupine.Event
	calls := map[string]int{}
	for number, line := range strings.Split(strings.TrimSpace(history), "\n") {
		fields := strings.SplitN(strings.Trim(line, "{}"), ", ", 5)
		if len(fields) != 5 {
			log.Fatalf("line %d is not an event", number+1)
		}
		process, kind := fields[0], porcupine.ReturnEvent
		if fields[1] == ":type :invoke" {
			calls[process], kind = number, porcupine.CallEvent
		}
		text := strings.Trim(strings.TrimPrefix(fields[4], ":value "), `"`)
		op := operation{strings.TrimPrefix(fields[2], ":f :"), fields[3], text}
		events = append(events, porcupine.Event{Kind: kind, Value: op, Id: calls[process]})
	}
	return events
}

func main() {
	history, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	switch porcupine.CheckEventsTimeout(model, parse(string(history)), timeout) {
	case porcupine.Ok:
		fmt.Println("linearizable")
	case porcupine.Illegal:
		fmt.Println("not-linearizable")
	default:
		fmt.Println("unknown")
	}
}
