package store

import (
	"bytes"
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// txnDepthMax limits the nesting of transactions, because each level checks the keys of all levels below it.
const txnDepthMax = txnOpsDefault

// writeSet holds the keys that some operations may write.
type writeSet struct {
	puts [][]byte
	// updates are the puts that keep the value or the lease, so their key must exist.
	updates [][]byte
	deletes []keyRange
}

func (w *writeSet) add(other *writeSet) {
	w.puts = append(w.puts, other.puts...)
	w.updates = append(w.updates, other.updates...)
	w.deletes = append(w.deletes, other.deletes...)
}

// checkTxn validates a transaction, and returns the keys that its branches may write. depth is the number of
// transactions around it. As in etcd, their operations count toward opsMax.
func checkTxn(q *pb.TxnRequest, opsMax, depth int) (allWrites writeSet, err error) {
	ops := max(len(q.Compare), len(q.Success), len(q.Failure))
	if ops > opsMax || depth > txnDepthMax {
		return allWrites, rpctypes.ErrGRPCTooManyOps
	}
	if slices.ContainsFunc(q.Compare, func(c *pb.Compare) bool { return len(c.Key) == 0 }) {
		return allWrites, rpctypes.ErrGRPCEmptyKey
	}
	for _, branch := range [...][]*pb.RequestOp{q.Success, q.Failure} {
		writes := make([]writeSet, len(branch))
		for i, op := range branch {
			if writes[i], err = checkOp(op, opsMax-ops, depth+1); err != nil {
				return allWrites, err
			}
			allWrites.add(&writes[i])
		}
		if err := checkOverlaps(writes); err != nil {
			return allWrites, err
		}
	}
	return allWrites, nil
}

func checkOp(op *pb.RequestOp, opsMax, depth int) (writeSet, error) {
	switch op := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return writeSet{}, checkRange(op.RequestRange)
	case *pb.RequestOp_RequestPut:
		q := op.RequestPut
		w := writeSet{puts: [][]byte{q.Key}}
		if q.IgnoreValue || q.IgnoreLease {
			w.updates = w.puts
		}
		return w, checkPut(q)
	case *pb.RequestOp_RequestDeleteRange:
		q := op.RequestDeleteRange
		return writeSet{deletes: []keyRange{{q.Key, q.RangeEnd}}}, checkDelete(q)
	case *pb.RequestOp_RequestTxn:
		return checkTxn(op.RequestTxn, opsMax, depth)
	}
	// etcd returns this error for an empty operation.
	return writeSet{}, rpctypes.ErrGRPCKeyNotFound
}

// checkOverlaps compares the writes of the operations of one branch. No operation may put or delete a key that another
// puts. As in etcd, open-ended deletions are exempt, but no later put may need the key that they have deleted.
func checkOverlaps(writes []writeSet) error {
	if len(writes) < 2 {
		return nil
	}
	puts := newBranchPuts(writes)
	// deletedFrom is the lowest key that the open-ended deletions so far cover, or nil.
	var deletedFrom []byte
	isDeleted := func(key []byte) bool { return deletedFrom != nil && bytes.Compare(key, deletedFrom) >= 0 }
	for op, w := range writes {
		isPutTwice := func(key []byte) bool { return puts.hasOtherIn(keyRange{key: key}, op) }
		if slices.ContainsFunc(w.puts, isPutTwice) || slices.ContainsFunc(w.updates, isDeleted) {
			return rpctypes.ErrGRPCDuplicateKey
		}
		for _, s := range w.deletes {
			if !s.isOpenEnded() && puts.hasOtherIn(s, op) {
				return rpctypes.ErrGRPCDuplicateKey
			}
			if s.isOpenEnded() && !isDeleted(s.key) {
				deletedFrom = s.key
			}
		}
	}
	return nil
}

// branchPuts lists the puts of a branch, sorted by key. A branch can have tens of thousands.
type branchPuts []branchPut

type branchPut struct {
	key []byte
	// op is the position in the branch of the operation that has the put.
	op int
	// nextOther is the index of the next put that belongs to another operation, or the length of the list.
	nextOther int
}

func newBranchPuts(writes []writeSet) (puts branchPuts) {
	for op, w := range writes {
		for _, key := range w.puts {
			puts = append(puts, branchPut{key: key, op: op})
		}
	}
	slices.SortFunc(puts, func(a, b branchPut) int { return cmp.Or(bytes.Compare(a.key, b.key), a.op-b.op) })
	for i := len(puts) - 1; i >= 0; i-- {
		puts[i].nextOther = i + 1
		if i+1 < len(puts) && puts[i+1].op == puts[i].op {
			puts[i].nextOther = puts[i+1].nextOther
		}
	}
	return puts
}

// hasOtherIn reports whether an operation other than op puts a key in the range.
func (puts branchPuts) hasOtherIn(s keyRange, op int) bool {
	i, _ := slices.BinarySearchFunc(puts, s.key, func(p branchPut, key []byte) int { return bytes.Compare(p.key, key) })
	if i < len(puts) && puts[i].op == op {
		i = puts[i].nextOther
	}
	return i < len(puts) && s.contains(puts[i].key)
}
