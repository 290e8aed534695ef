package main

import (
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
)

// orderedByRevision returns a copy in which each call follows the calls whose responses have a lower revision.
//
// The checker tries operations in the order of their calls. After a pause of the server, it would take a write too early,
// and then try each subset of the waiting reads. A later call only excludes orders, so an illegal history stays illegal.
func (h history) orderedByRevision() history {
	ordered := h.clone()
	byRevision := map[int64][]*porcupine.Operation{}
	for _, client := range ordered.reports {
		for i, operation := range client.KeyValue {
			if revision := operation.Output.(model.MaybeEtcdResponse).Revision; revision > 0 {
				byRevision[revision] = append(byRevision[revision], &client.KeyValue[i])
			}
		}
	}
	var lastCall int64
	for _, revision := range slices.Sorted(maps.Keys(byRevision)) {
		earliest := lastCall + 1
		for _, operation := range byRevision[revision] {
			// An earlier return is a violation, which the checker reports.
			if earliest < operation.Return {
				operation.Call = max(operation.Call, earliest)
			}
			lastCall = max(lastCall, operation.Call)
		}
	}
	return ordered
}
