//go:build judges

package main

import (
	"fmt"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// operation is a request of a client with its outcome.
type operation struct {
	request  model.EtcdRequest
	response model.MaybeEtcdResponse
	// sentAt and returnedAt are in nanoseconds since the start of the run.
	sentAt, returnedAt int64
}

// failed reports whether the outcome is unknown to the client.
func (op operation) failed() bool { return op.response.Error != "" }

func operations(reports []report.ClientReport) (allOps []operation) {
	for _, r := range reports {
		for _, op := range r.KeyValue {
			allOps = append(allOps, operation{op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse), op.Call, op.Return})
		}
	}
	return allOps
}

// persistedRequests returns the requests that took effect, in order. etcd's own tests read them from its write-ahead
// log. Here they are inferred from the events of the witness, a client that watches all keys. The events serve only
// to identify the request behind each revision. The validators replay those requests in etcd's model, so the model,
// not the server, decides which events and values are expected.
func persistedRequests(h history) ([]model.EtcdRequest, error) {
	var persisted []model.EtcdRequest
	allOps := operations(h.reports)
	puts := map[model.PutOptions]model.EtcdRequest{} // the traffic never writes a value twice
	for _, op := range allOps {
		switch {
		case op.request.Type == model.LeaseGrant && !op.failed():
			persisted = append(persisted, op.request) // grants have no revision, so they all go first
		case op.request.Type == model.Txn:
			for _, step := range op.request.Txn.AllOperations() {
				if step.Type == model.PutOperation {
					puts[model.PutOptions{Key: step.Put.Key, Value: step.Put.Value}] = op.request
				}
			}
		}
	}

	leaseByKey := map[string]int64{}
	for _, events := range h.revisions {
		var request model.EtcdRequest
		var found bool
		if i := slices.IndexFunc(events, func(e *clientv3.Event) bool { return e.Type == mvccpb.Event_PUT }); i >= 0 {
			kv := events[i].Kv
			request, found = puts[model.PutOptions{Key: string(kv.Key), Value: model.ToValueOrHash(string(kv.Value))}]
		} else if request, found = findDelete(events, allOps); !found {
			request, found = findRevoke(leaseByKey[string(events[0].Kv.Key)], allOps)
		}
		if !found {
			return nil, fmt.Errorf("no request explains revision %d: %v", events[0].Kv.ModRevision, events)
		}
		persisted = append(persisted, request)
		for _, e := range events {
			leaseByKey[string(e.Kv.Key)] = e.Kv.Lease
		}
	}
	return persisted, nil
}

// findDelete returns a delete request that can have caused the events of a revision without puts, if there is one.
//
// A failed delete qualifies if it was sent before any client saw the revision. The true cause may then be the
// revocation of the key's lease. That is harmless, because the events are the same, and the delete fits into the
// history as a no-op right after the revocation.
func findDelete(events []*clientv3.Event, allOps []operation) (model.EtcdRequest, bool) {
	if len(events) != 1 {
		return model.EtcdRequest{}, false
	}
	revision := events[0].Kv.ModRevision
	steps := []model.EtcdOperation{{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: string(events[0].Kv.Key)}}}
	firstSeenAt := int64(math.MaxInt64)
	for _, op := range allOps {
		if op.response.Revision >= revision {
			firstSeenAt = min(firstSeenAt, op.returnedAt)
		}
	}
	for _, op := range allOps {
		if op.request.Type != model.Txn || !slices.Equal(op.request.Txn.OperationsOnSuccess, steps) {
			continue
		}
		mayHaveDeleted := op.failed() && op.sentAt < firstSeenAt
		hasDeleted := !op.failed() && op.response.Revision == revision && deletedOne(op.response.Txn)
		if mayHaveDeleted || hasDeleted {
			// Drop the conditions, because several failed deletes with different conditions may qualify.
			return model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: steps}}, true
		}
	}
	return model.EtcdRequest{}, false
}

func deletedOne(response *model.TxnResponse) bool {
	return !response.Failure && len(response.Results) == 1 && response.Results[0].Deleted == 1
}

// findRevoke returns a client's request to revoke a lease. The traffic's leases last two hours, so none expires.
func findRevoke(lease int64, allOps []operation) (model.EtcdRequest, bool) {
	for _, op := range allOps {
		if op.request.Type == model.LeaseRevoke && op.request.LeaseRevoke.LeaseID == lease {
			return op.request, true
		}
	}
	return model.EtcdRequest{}, false
}

// withoutLostLeaseRequests removes the grants and revocations that failed and changed no key. etcd's validators do
// that only for transactions. Each such revocation would double the model's states for the rest of the history,
// because the lease may or may not exist. A history that is valid without some failed requests is also valid with
// them, so this hides no violation.
func withoutLostLeaseRequests(reports []report.ClientReport, persisted []model.EtcdRequest) []report.ClientReport {
	revoked := map[int64]bool{}
	for _, request := range persisted {
		if request.Type == model.LeaseRevoke {
			revoked[request.LeaseRevoke.LeaseID] = true
		}
	}
	reports = slices.Clone(reports)
	for i := range reports {
		reports[i].KeyValue = slices.DeleteFunc(slices.Clone(reports[i].KeyValue), func(op porcupine.Operation) bool {
			request, failed := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse).Error != ""
			isLostRevoke := request.Type == model.LeaseRevoke && !revoked[request.LeaseRevoke.LeaseID]
			return failed && (request.Type == model.LeaseGrant || isLostRevoke)
		})
	}
	return reports
}
