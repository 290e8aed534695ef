// Checks a history of tests/it/cluster for linearizability with porcupine. The order of the watch events
// only shortens failed writes, so it cannot make a wrong history pass.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"slices"

	"github.com/anishathalye/porcupine"
)

type operation struct {
	Began, Ended        int64
	Key, Value, Outcome string
	Expected            *string
}

// The model of one key. Its state is the value.
var register = porcupine.Model{
	Step: func(state, input, _ any) (bool, any) {
		op := input.(operation)
		holds := op.Expected == nil || *op.Expected == state
		switch op.Outcome {
		case "Read":
			return op.Value == state, state
		case "Conflict":
			return !holds, state
		default:
			return holds, op.Value
		}
	},
}

// Checks the history of one key in parts, because porcupine needs a bit per operation for each state of its search.
// A part ends with an operation that overlaps no other and shows the value.
func isLinearizable(history []porcupine.Operation) bool {
	slices.SortFunc(history, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	model, value, first, busyUntil := register, "", 0, int64(math.MinInt64)
	model.Init = func() any { return value }
	for i, entry := range history {
		op := entry.Input.(operation)
		if i+1 == len(history) || op.Outcome != "Conflict" && busyUntil < entry.Call && entry.Return < history[i+1].Call {
			if !porcupine.CheckOperations(model, history[first:i+1]) {
				return false
			}
			value, first = op.Value, i+1
		}
		busyUntil = max(busyUntil, entry.Return)
	}
	return true
}

// Returns for each written value the first time at which a client knew it or a later one.
func deadlines(operations []operation, written []string) map[string]int64 {
	known, deadline, earliest := map[string]int64{}, map[string]int64{}, int64(math.MaxInt64-1)
	for _, op := range operations {
		if at, found := known[op.Value]; op.Outcome != "Unknown" && op.Outcome != "Conflict" && (!found || op.Ended < at) {
			known[op.Value] = op.Ended
		}
	}
	for i := len(written) - 1; i >= 0; i-- {
		if at, found := known[written[i]]; found {
			earliest = min(earliest, at)
		}
		deadline[written[i]] = earliest
	}
	return deadline
}

func main() {
	var operations []operation
	var written []string
	text, err := os.ReadFile(os.Args[1])
	if err == nil {
		err = json.Unmarshal(text, &[]any{&operations, &written})
	}
	if err != nil || len(operations) == 0 {
		log.Fatalf("cannot read the history: %v", err)
	}
	deadline := deadlines(operations, written)
	byKey := map[string][]porcupine.Operation{}
	for _, op := range operations {
		if op.Outcome == "Unknown" {
			// The search grows exponentially with the failed writes, so omit those that no watch has reported.
			at, found := deadline[op.Value]
			if !found {
				continue
			}
			op.Ended = max(op.Began, at)
		}
		byKey[op.Key] = append(byKey[op.Key], porcupine.Operation{Input: op, Call: op.Began, Return: op.Ended})
	}
	for key, history := range byKey {
		if !isLinearizable(history) {
			log.Fatalf("the history of %s is not linearizable", key)
		}
		stale := porcupine.Operation{Input: operation{Outcome: "Read"}, Call: math.MaxInt64, Return: math.MaxInt64}
		if isLinearizable(append(history, stale)) {
			log.Fatal("the model accepts a last read of the initial value")
		}
	}
	fmt.Printf("porcupine: %d operations on %d keys are linearizable\n", len(operations), len(byKey))
}
