package main

import (
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
)

// orderedByRevision returns a copy in which each call follows the calls of the operations with a lower revision.
//
// The checker tries operations in the order of their calls. After a pause of the server, it would take a write too early,
// and then try each subset of the waiting reads. A later call only excludes orders, so an illegal history stays illegal.
func (h history) orderedByRevision() history {
	ordered := h.clone()
	persisted := h.persistedRevisions()
	byRevision := map[int64][]*porcupine.Operation{}
	for _, client := range ordered.reports {
		for i, operation := range client.KeyValue {
			revision := operation.Output.(model.MaybeEtcdResponse).Revision
			if write, ok := firstWrite(operation.Input.(model.EtcdRequest)); ok && hasFailed(operation) {
				revision = persisted[write]
			}
			if revision > 0 {
				byRevision[revision] = append(byRevision[revision], &client.KeyValue[i])
			}
		}
	}
	var lastCall int64
	for _, revision := range slices.Sorted(maps.Keys(byRevision)) {
		earliest := lastCall + 1
		for _, operation := range byRevision[revision] {
			// A write can take effect after its client has given up, so the checker ignores this return.
			if hasFailed(*operation) {
				operation.Return = max(operation.Return, earliest+1)
			}
			// An earlier return is a violation, which the checker reports.
			if earliest < operation.Return {
				operation.Call = max(operation.Call, earliest)
			}
			lastCall = max(lastCall, operation.Call)
		}
	}
	return ordered
}

// persistedRevisions returns the revision after each write in the log. It omits a write that several requests contain,
// because the log does not tell which of them it holds.
func (h history) persistedRevisions() map[model.EtcdOperation]int64 {
	requests := map[model.EtcdOperation]int{}
	for _, client := range h.reports {
		for _, operation := range client.KeyValue {
			if write, ok := firstWrite(operation.Input.(model.EtcdRequest)); ok {
				requests[write]++
			}
		}
	}
	revisions := map[model.EtcdOperation]int64{}
	state := must(model.NewReplay(h.persisted).StateForRevision(1))
	for _, request := range h.persisted {
		state, _ = state.Step(request)
		if write, ok := firstWrite(request); ok && requests[write] == 1 {
			revisions[write] = state.Revision
		}
	}
	return revisions
}

// firstWrite returns the first put or delete of a request. It has no lease, so that it compares equal to its copy in the log.
func firstWrite(request model.EtcdRequest) (model.EtcdOperation, bool) {
	if request.Type == model.Txn {
		for _, operation := range request.Txn.AllOperations() {
			if operation.Type != model.RangeOperation {
				operation.Put.LeaseID = 0
				return operation, true
			}
		}
	}
	return model.EtcdOperation{}, false
}

func hasFailed(operation porcupine.Operation) bool {
	return operation.Output.(model.MaybeEtcdResponse).Error != ""
}
