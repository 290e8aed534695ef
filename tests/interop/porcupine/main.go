// Checks a history of tests/it/cluster for linearizability with porcupine, without using the revisions in it.
package main

import (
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
	Init: func() any { return "" },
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
	slices.Sort(written)
	byKey := map[string][]porcupine.Operation{}
	for _, op := range operations {
		if op.Outcome == "Unknown" {
			// The search grows exponentially with the failed writes, so omit those that no watch has reported.
			if _, found := slices.BinarySearch(written, op.Value); !found {
				continue
			}
			op.Ended = math.MaxInt64
		}
		byKey[op.Key] = append(byKey[op.Key], porcupine.Operation{Input: op, Call: op.Began, Return: op.Ended})
	}
	for key, history := range byKey {
		if !porcupine.CheckOperations(register, history) {
			log.Fatalf("the history of %s is not linearizable", key)
		}
		forged := porcupine.Operation{Input: operation{Outcome: "Read", Value: "forged"}, Call: -2, Return: -1}
		if porcupine.CheckOperations(register, append(history, forged)) {
			log.Fatal("the model accepts a forged read")
		}
	}
	fmt.Printf("porcupine: %d operations on %d keys are linearizable\n", len(operations), len(byKey))
}
