// Checks a history of a key-value store with Porcupine, and prints the verdict as `jepsen-lite check` does.
package main

import (
	"encoding/json"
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
		case "get-text":
			return op.text == state.(string), state
		case "put-text":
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

// Each line is like [0,{"call":[{"client":0},{"op":"put-text","name":"4","text":"x 0 1 y"}]}], or the end of a call.
func parse(history string) []porcupine.Event {
	var events []porcupine.Event
	calls := map[float64]porcupine.Event{}
	for number, line := range strings.Split(strings.TrimSpace(history), "\n") {
		var event struct{ Call, End []interface{} }
		if err := json.Unmarshal([]byte(line), &[]interface{}{new(uint64), &event}); err != nil {
			log.Fatalf("line %d: %v", number+1, err)
		}
		if event.Call != nil {
			op := operation{field(event.Call[1], "op"), field(event.Call[1], "name"), field(event.Call[1], "text")}
			calls[client(event.Call[0])] = porcupine.Event{Kind: porcupine.CallEvent, Value: op, Id: number}
			events = append(events, calls[client(event.Call[0])])
			continue
		}
		call := calls[client(event.End[0])]
		op := call.Value.(operation)
		op.text += field(event.End[1], "text")
		events = append(events, porcupine.Event{Kind: porcupine.ReturnEvent, Value: op, Id: call.Id})
	}
	return events
}

func client(process interface{}) float64 {
	return process.(map[string]interface{})["client"].(float64)
}

func field(object interface{}, name string) string {
	fields, _ := object.(map[string]interface{})
	text, _ := fields[name].(string)
	return text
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
