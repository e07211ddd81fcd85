package routing

import (
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// part holds the compares and operations of a transaction that fall into one shard. The router splits a request into parts,
// sends each to its shard's group, and puts the results back into the caller's order.
type part struct {
	wire *flotillav1.TxnPart
	// indexes holds the position of each operation in the caller's request: indexes[0] for wire.Ops, and indexes[1] for
	// wire.Otherwise.
	indexes [2][]int
	// group is the shard's owner in the current attempt.
	group raft.GroupID
}

func (p *part) shard() shardmap.ShardID { return shardmap.ShardID(p.wire.Shard) }

// appendTxnShards appends the shards of a transaction to dst, and returns dst sorted and without duplicates. ok is false
// if the request has scans or clears, which name no key.
func appendTxnShards(dst []shardmap.ShardID, q *flotillav1.Request, sharding shardmap.Sharding) (_ []shardmap.ShardID, ok bool) {
	ok = true
	dst = slices.Grow(dst, len(q.GetPrograms())+len(q.GetCompares())+len(q.GetOps())+len(q.GetOtherwise()))
	for _, program := range q.GetPrograms() {
		dst = append(dst, shardmap.ShardID(program.GetShard()))
	}
	for _, c := range q.GetCompares() {
		dst = append(dst, wire.CompareShard(c, sharding))
	}
	for _, ops := range [2][]*flotillav1.Op{q.GetOps(), q.GetOtherwise()} {
		for _, op := range ops {
			if key, hasKey := wire.OpKey(op); hasKey {
				dst = append(dst, sharding.Shard(key))
			} else {
				ok = false
			}
		}
	}
	slices.Sort(dst)
	return slices.Compact(dst), ok
}

// partMemory holds a part with its first operation, so that all parts of a request usually need one allocation.
type partMemory struct {
	part    part
	wire    flotillav1.TxnPart
	ops     [1]*flotillav1.Op
	indexes [1]int
}

// split divides a request by its shards, which must be those that appendTxnShards returns.
func split(q *flotillav1.Request, shards []shardmap.ShardID, sharding shardmap.Sharding) []*part {
	memory := make([]partMemory, len(shards))
	parts := make([]*part, len(shards))
	for i, shard := range shards {
		m := &memory[i]
		m.wire.Shard = uint64(shard)
		m.wire.Ops = m.ops[:0]
		m.part.wire = &m.wire
		m.part.indexes[0] = m.indexes[:0]
		parts[i] = &m.part
	}
	partOf := func(shard shardmap.ShardID) *part {
		i, _ := slices.BinarySearch(shards, shard)
		return parts[i]
	}
	for _, program := range q.GetPrograms() {
		p := partOf(shardmap.ShardID(program.GetShard()))
		p.wire.Programs = append(p.wire.Programs, program)
	}
	for _, c := range q.GetCompares() {
		p := partOf(wire.CompareShard(c, sharding))
		p.wire.Compares = append(p.wire.Compares, c)
	}
	for branch, ops := range [2][]*flotillav1.Op{q.GetOps(), q.GetOtherwise()} {
		for i, op := range ops {
			key, _ := wire.OpKey(op)
			p := partOf(sharding.Shard(key))
			p.indexes[branch] = append(p.indexes[branch], i)
			if branch == 0 {
				p.wire.Ops = append(p.wire.Ops, op)
			} else {
				p.wire.Otherwise = append(p.wire.Otherwise, op)
			}
		}
	}
	return parts
}

// overLimitMessage returns the error message for results that are too large. Groups use the same text.
func overLimitMessage(bytesMax int) string {
	return fmt.Sprintf("the results pass %d bytes: ask for less at once", bytesMax)
}

func valueBytes(results []*flotillav1.Result) (n int) {
	for _, r := range results {
		n += len(r.GetValue())
	}
	return n
}

// exceededLimit says which limit a request exceeds. It returns "" if it exceeds none.
func exceededLimit(q *flotillav1.Request) string {
	opsMax, bytesMax := limits.RequestOpsMax, limits.RequestBytesMax
	if len(q.GetPrograms()) > 0 {
		// The request holds the changes made by Redis commands, which have their own limits.
		opsMax, bytesMax = limits.CommandOpsMax, limits.CommandBytesMax
	}
	bytes := opsBytes(q.GetOps()) + opsBytes(q.GetOtherwise())
	for _, c := range q.GetCompares() {
		bytes += len(c.GetKey()) + len(c.GetValue())
	}
	if n := len(q.GetOps()) + len(q.GetOtherwise()) + len(q.GetCompares()); n > opsMax {
		return fmt.Sprintf("the request has %d operations and compares: the limit is %d", n, opsMax)
	}
	if bytes > bytesMax {
		return fmt.Sprintf("the request has %d bytes of keys and values: the limit is %d", bytes, bytesMax)
	}
	return ""
}

// branchOf returns the index into part.indexes of the operations that ran: 0 for Ops, and 1 for Otherwise.
func branchOf(conditionsHold bool) int {
	if conditionsHold {
		return 0
	}
	return 1
}

// collect copies the results of some parts into dst, at the positions of their operations in the caller's request. It
// reports whether there was exactly one result for each operation.
func collect(dst []*flotillav1.Result, parts []*part, conditionsHold bool, results []*flotillav1.Result) bool {
	for _, p := range parts {
		for _, i := range p.indexes[branchOf(conditionsHold)] {
			if len(results) == 0 {
				return false
			}
			dst[i] = results[0]
			results = results[1:]
		}
	}
	return len(results) == 0
}

// needsResultsOf reports whether the caller needs the result of one of the operations. A caller that has set Call.Blind
// does not need the results of puts that always succeed and return nothing but a version.
func (c *Call) needsResultsOf(ops []*flotillav1.Op) bool {
	return len(c.Request.GetPrograms()) == 0 && slices.ContainsFunc(ops, func(op *flotillav1.Op) bool {
		put := op.GetPut()
		return !c.Blind || put == nil || put.GetPrevious() || put.GetCondition() != flotillav1.Put_ALWAYS
	})
}

// needsNewVersions reports whether the caller may need a version that the operations of a part create. Call.Blind waives
// only those in the results of puts, and a get may read what a put has written.
func (c *Call) needsNewVersions(ops []*flotillav1.Op) bool {
	firstWrite := slices.IndexFunc(ops, wire.IsWrite)
	if firstWrite < 0 || c.Request.GetSkipVersions() {
		return false
	}
	return c.needsResultsOf(ops[firstWrite:])
}
