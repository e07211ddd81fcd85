package store

import (
	"bytes"
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A transaction runs in three steps, so that a failure changes nothing. checkTxn validates the request. chooseBranches
// evaluates the compares, and checks that the selected operations can run. runBranches runs them. As in etcd, nested
// compares see the keys as they were before the outermost transaction.

// TxnOp returns the operation for a transaction. A read-only transaction does not go through the log.
func TxnOp(q *pb.TxnRequest) Op[pb.TxnRequest, pb.TxnResponse] {
	if txnReads(q) {
		return ReadTxn
	}
	return Txn
}

// txnReads reports whether all branches of a transaction are read-only.
func txnReads(q *pb.TxnRequest) bool {
	isWrite := func(op *pb.RequestOp) bool {
		inner := op.GetRequestTxn()
		return op.GetRequestRange() == nil && (inner == nil || !txnReads(inner))
	}
	return !slices.ContainsFunc(q.Success, isWrite) && !slices.ContainsFunc(q.Failure, isWrite)
}

// txnPuts reports whether a branch of a transaction puts a key.
func txnPuts(q *pb.TxnRequest) bool {
	isPut := func(op *pb.RequestOp) bool {
		inner := op.GetRequestTxn()
		if op.GetRequestPut() != nil {
			return true
		}
		return inner != nil && txnPuts(inner)
	}
	return slices.ContainsFunc(q.Success, isPut) || slices.ContainsFunc(q.Failure, isPut)
}

func (e *etcd) runTxn(q *pb.TxnRequest) (*pb.TxnResponse, error) {
	if _, err := checkTxn(q, int(e.TxnOpsLimit()), 0 /* depth */); err != nil {
		return nil, err
	}
	a, err := e.chooseBranches(q)
	if err != nil {
		return nil, err
	}
	e.runBranches(q, a)
	return a, nil
}

func branchOf(q *pb.TxnRequest, a *pb.TxnResponse) []*pb.RequestOp {
	if a.Succeeded {
		return q.Success
	}
	return q.Failure
}

// chooseBranches evaluates the compares, and returns an incomplete response that records which branches run.
func (e *etcd) chooseBranches(q *pb.TxnRequest) (a *pb.TxnResponse, err error) {
	a = &pb.TxnResponse{Succeeded: !slices.ContainsFunc(q.Compare, func(c *pb.Compare) bool { return !e.holds(c) })}
	for _, op := range branchOf(q, a) {
		r := new(pb.ResponseOp)
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			err = e.checkRevision(op.RequestRange.Revision)
		case *pb.RequestOp_RequestPut:
			err = e.canPut(op.RequestPut)
		case *pb.RequestOp_RequestTxn:
			inner := new(pb.ResponseOp_ResponseTxn)
			inner.ResponseTxn, err = e.chooseBranches(op.RequestTxn)
			r.Response = inner
		}
		if err != nil {
			return nil, err
		}
		a.Responses = append(a.Responses, r)
	}
	return a, nil
}

// runBranches runs the branches that chooseBranches has selected, and completes the response.
func (e *etcd) runBranches(q *pb.TxnRequest, a *pb.TxnResponse) {
	for i, op := range branchOf(q, a) {
		switch r := a.Responses[i]; op := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			r.Response = &pb.ResponseOp_ResponseRange{ResponseRange: e.list(op.RequestRange, false /* inPages */)}
		case *pb.RequestOp_RequestPut:
			r.Response = &pb.ResponseOp_ResponsePut{ResponsePut: e.put(op.RequestPut)}
		case *pb.RequestOp_RequestDeleteRange:
			r.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: e.delete(op.RequestDeleteRange)}
		case *pb.RequestOp_RequestTxn:
			e.runBranches(op.RequestTxn, r.GetResponseTxn())
		}
	}
	a.Header = e.header()
}

// holds reports whether a compare holds for all keys in its range. If the range is empty, a compare of values fails,
// and any other compare is made against zero.
func (e *etcd) holds(q *pb.Compare) bool {
	hasKeys, allHold := false, true
	e.each(keyRange{q.Key, q.RangeEnd}, e.currentRevision(), func(c *change) bool {
		hasKeys = true
		allHold = e.holdsFor(q, c)
		return allHold
	})
	if !hasKeys {
		return q.Target != pb.Compare_VALUE && e.holdsFor(q, new(change))
	}
	return allHold
}

func (e *etcd) holdsFor(q *pb.Compare, c *change) bool {
	comparison := 0
	switch q.Target {
	case pb.Compare_VALUE:
		comparison = bytes.Compare(e.valueOf(c), q.GetValue())
	case pb.Compare_CREATE:
		comparison = cmp.Compare(c.createRevision, q.GetCreateRevision())
	case pb.Compare_MOD:
		comparison = cmp.Compare(c.position.revision, q.GetModRevision())
	case pb.Compare_VERSION:
		comparison = cmp.Compare(c.version, q.GetVersion())
	case pb.Compare_LEASE:
		comparison = cmp.Compare(c.lease, q.GetLease())
	}
	switch q.Result {
	case pb.Compare_EQUAL:
		return comparison == 0
	case pb.Compare_NOT_EQUAL:
		return comparison != 0
	case pb.Compare_GREATER:
		return comparison > 0
	case pb.Compare_LESS:
		return comparison < 0
	}
	return true
}
