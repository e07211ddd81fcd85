package store

import (
	"bytes"
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// A transaction runs in three steps, so that nothing has changed if it fails: checkTxn looks at the request, choose finds the branches
// and whether their operations can run, and carryOut runs them. As in etcd, inner compares see the keys as they were before all of it.

// txnOpsMax is etcd's limit of compares, and of the operations of a branch.
const txnOpsMax = 128

// TxnOp is the operation for a transaction. One that only reads need not pass the log.
func TxnOp(q *pb.TxnRequest) Op[pb.TxnRequest, pb.TxnResponse] {
	if txnReads(q) {
		return ReadTxn
	}
	return Txn
}

// txnReads reports whether a transaction changes nothing, whatever the keys are.
func txnReads(q *pb.TxnRequest) bool {
	writes := func(op *pb.RequestOp) bool {
		inner := op.GetRequestTxn()
		return op.GetRequestRange() == nil && (inner == nil || !txnReads(inner))
	}
	return !slices.ContainsFunc(q.Success, writes) && !slices.ContainsFunc(q.Failure, writes)
}

// txnPuts reports whether a branch of a transaction puts a key.
func txnPuts(q *pb.TxnRequest) bool {
	puts := func(op *pb.RequestOp) bool {
		inner := op.GetRequestTxn()
		return op.GetRequestPut() != nil || inner != nil && txnPuts(inner)
	}
	return slices.ContainsFunc(q.Success, puts) || slices.ContainsFunc(q.Failure, puts)
}

func (e *etcd) runTxn(q *pb.TxnRequest) (*pb.TxnResponse, error) {
	w, err := checkTxn(q, txnOpsMax)
	if err != nil {
		return nil, err
	}
	// A leader of release 0.4.0 would lose the first change in a compaction, and report wrong previous values.
	if w.twice && e.level < protocol.Level5 {
		return nil, rpctypes.ErrGRPCDuplicateKey
	}
	a, err := e.choose(q)
	if err != nil {
		return nil, err
	}
	e.carryOut(q, a)
	return a, nil
}

// written are the keys that operations may write.
type written struct {
	puts sortedKeys
	// updates are the puts that keep the value or the lease, so their key must exist.
	updates sortedKeys
	deletes []keyRange
	// twice is true if a key may be both put and deleted.
	twice bool
}

// sortedKeys are sorted, because nested transactions can have a hundred thousand.
type sortedKeys [][]byte

func (keys sortedKeys) anyIn(s keyRange) bool {
	i, _ := slices.BinarySearchFunc(keys, s.key, bytes.Compare)
	return i < len(keys) && s.has(keys[i])
}

func (keys *sortedKeys) add(more sortedKeys) {
	if len(more) > 0 {
		*keys = append(*keys, more...)
		slices.SortFunc(*keys, bytes.Compare)
	}
}

// hits reports whether these operations write a key that others put. As in etcd, an open-ended deletion does not count.
func (w *written) hits(others *written) bool {
	return slices.ContainsFunc(others.puts, func(key []byte) bool { return w.puts.anyIn(keyRange{key: key}) }) ||
		slices.ContainsFunc(w.deletes, func(s keyRange) bool { return !s.isOpenEnded() && others.puts.anyIn(s) })
}

func (w *written) add(more *written) {
	w.puts.add(more.puts)
	w.updates.add(more.updates)
	w.deletes = append(w.deletes, more.deletes...)
	w.twice = w.twice || more.twice
}

// checkTxn checks a transaction. No key may change twice in a revision, except by an open-ended deletion.
func checkTxn(q *pb.TxnRequest, opsMax int) (all written, err error) {
	ops := max(len(q.Compare), len(q.Success), len(q.Failure))
	if ops > opsMax {
		return all, rpctypes.ErrGRPCTooManyOps
	}
	if slices.ContainsFunc(q.Compare, func(c *pb.Compare) bool { return len(c.Key) == 0 }) {
		return all, rpctypes.ErrGRPCEmptyKey
	}
	for _, branch := range [...][]*pb.RequestOp{q.Success, q.Failure} {
		var before written
		for _, op := range branch {
			w, err := checkOp(op, opsMax-ops)
			if err != nil {
				return all, err
			}
			if before.hits(&w) || w.hits(&before) || slices.ContainsFunc(before.deletes, w.updates.anyIn) {
				return all, rpctypes.ErrGRPCDuplicateKey
			}
			if slices.ContainsFunc(before.deletes, w.puts.anyIn) || slices.ContainsFunc(w.deletes, before.puts.anyIn) {
				before.twice = true
			}
			before.add(&w)
		}
		all.add(&before)
	}
	return all, nil
}

func checkOp(op *pb.RequestOp, opsMax int) (written, error) {
	switch op := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return written{}, checkRange(op.RequestRange)
	case *pb.RequestOp_RequestPut:
		q := op.RequestPut
		w := written{puts: sortedKeys{q.Key}}
		if q.IgnoreValue || q.IgnoreLease {
			w.updates = sortedKeys{q.Key}
		}
		return w, checkPut(q)
	case *pb.RequestOp_RequestDeleteRange:
		q := op.RequestDeleteRange
		return written{deletes: []keyRange{{q.Key, q.RangeEnd}}}, checkDelete(q)
	case *pb.RequestOp_RequestTxn:
		return checkTxn(op.RequestTxn, opsMax)
	}
	return written{}, rpctypes.ErrGRPCKeyNotFound // etcd's answer to an operation that is empty
}

func branchOf(q *pb.TxnRequest, a *pb.TxnResponse) []*pb.RequestOp {
	if a.Succeeded {
		return q.Success
	}
	return q.Failure
}

// choose returns a response that only says which branches run.
func (e *etcd) choose(q *pb.TxnRequest) (a *pb.TxnResponse, err error) {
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
			inner.ResponseTxn, err = e.choose(op.RequestTxn)
			r.Response = inner
		}
		if err != nil {
			return nil, err
		}
		a.Responses = append(a.Responses, r)
	}
	return a, nil
}

// carryOut runs the branches that choose has found, and completes its response.
func (e *etcd) carryOut(q *pb.TxnRequest, a *pb.TxnResponse) {
	for i, op := range branchOf(q, a) {
		switch r := a.Responses[i]; op := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			r.Response = &pb.ResponseOp_ResponseRange{ResponseRange: e.list(op.RequestRange, false)}
		case *pb.RequestOp_RequestPut:
			r.Response = &pb.ResponseOp_ResponsePut{ResponsePut: e.put(op.RequestPut)}
		case *pb.RequestOp_RequestDeleteRange:
			r.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: e.delete(op.RequestDeleteRange)}
		case *pb.RequestOp_RequestTxn:
			e.carryOut(op.RequestTxn, r.GetResponseTxn())
		}
	}
	a.Header = e.header()
}

// holds reports whether a compare holds for all keys of its range. If there are none, it looks at one with zeros and without a value.
func (e *etcd) holds(q *pb.Compare) bool {
	any, all := false, true
	e.each(keyRange{q.Key, q.RangeEnd}, e.current(), func(c *change) bool {
		any, all = true, e.holdsFor(q, c)
		return all
	})
	if !any {
		return q.Target != pb.Compare_VALUE && e.holdsFor(q, new(change))
	}
	return all
}

func (e *etcd) holdsFor(q *pb.Compare, c *change) bool {
	order := 0
	switch q.Target {
	case pb.Compare_VALUE:
		order = bytes.Compare(e.valueOf(c), q.GetValue())
	case pb.Compare_CREATE:
		order = cmp.Compare(c.created, q.GetCreateRevision())
	case pb.Compare_MOD:
		order = cmp.Compare(c.at.revision, q.GetModRevision())
	case pb.Compare_VERSION:
		order = cmp.Compare(c.version, q.GetVersion())
	case pb.Compare_LEASE:
		order = cmp.Compare(c.lease, q.GetLease())
	}
	switch q.Result {
	case pb.Compare_EQUAL:
		return order == 0
	case pb.Compare_NOT_EQUAL:
		return order != 0
	case pb.Compare_GREATER:
		return order > 0
	case pb.Compare_LESS:
		return order < 0
	}
	return true
}
