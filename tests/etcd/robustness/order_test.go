package main

import (
	"testing"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

func put(value string) model.EtcdRequest {
	write := model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{Key: "key", Value: model.ToValueOrHash(value)}}
	return model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: []model.EtcdOperation{write}}}
}

func TestAWriteWithoutAResponseFollowsEarlierRevisions(t *testing.T) {
	timedOut := func(value string) porcupine.Operation {
		return porcupine.Operation{Input: put(value), Output: model.MaybeEtcdResponse{Error: "timeout"}, Call: 10, Return: 20}
	}
	read := porcupine.Operation{
		Input:  model.EtcdRequest{Type: model.Range, Range: &model.RangeRequest{}},
		Output: model.MaybeEtcdResponse{EtcdResponse: model.EtcdResponse{Revision: 2}},
		Call:   30,
		Return: 40,
	}
	operations := []porcupine.Operation{timedOut("before"), timedOut("after"), timedOut("lost"), timedOut("twice"), timedOut("twice"), read}
	recorded := history{
		reports:   []report.ClientReport{{KeyValue: operations}},
		persisted: []model.EtcdRequest{put("before"), put("after"), put("twice")},
	}

	ordered := recorded.orderedByRevision().reports[0].KeyValue

	for i, call := range []int64{10, 31, 10, 10, 10, 30} {
		if ordered[i].Call != call || ordered[i].Return <= call {
			t.Errorf("operation %d lasts from %d to %d, expected a call at %d", i, ordered[i].Call, ordered[i].Return, call)
		}
	}
}
