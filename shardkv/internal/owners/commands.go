package owners

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"strconv"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// An owner is a lease of a client, whose keys are deleted when it ends. This file runs the commands that maintain its
// records: the lease, the list of its keys, and the reservation of its number. An owned key has a special expiry, the
// owner's mark. A sweep checks whether the lease has ended, and pruning drops listed keys that have lost the mark.

const (
	// pruneSlack is how many entries a key list may have beyond twice its length after the last pruning.
	pruneSlack = 1024
	// A page of List ends when it has reached one of these limits.
	pageEntriesMax = 4096
	pageBytesMax   = 256 << 10
	// backdateMs makes a sweep due at once. The state machine rounds its time down to 100 ms when it looks for due keys.
	backdateMs = 100
)

// sweepResult is the reply to Sweep.
type sweepResult int64

const (
	nothingToDo sweepResult = iota
	removeKeys
	pruneKeyList
)

var malformed = reply.Error("ERR the command for an owner is malformed")

// Run runs a command. user is the name of the sender, or "" for a node. The sender's rights must have been checked when
// the request arrived. If the reply is an error, nothing has changed.
func Run(space *keyspace.Space, user string, args [][]byte) reply.Reply {
	c, ok := ownership.Decode(args)
	if !ok || (user != "" && !c.Op.IsForClients()) {
		return malformed
	}
	if c.Op == ownership.Open {
		ttlMs, err := strconv.ParseInt(string(c.Operands[0]), 10, 64)
		if err != nil || ttlMs < 1 || ttlMs > math.MaxInt64-space.Now() {
			return malformed
		}
		return recordsOf(space, c.ID.Complete(ttlMs, user)).open(ttlMs)
	}
	o := recordsOf(space, c.ID)
	switch c.Op {
	case ownership.Put:
		return o.put(c.Operands[0])
	case ownership.End:
		return reply.Bool(o.end())
	case ownership.Sweep:
		return reply.Int(int64(o.sweep()))
	case ownership.List:
		return reply.Bulks(o.list(c.Operands[0]))
	case ownership.Remove:
		o.remove(c.Operands)
	case ownership.Forget:
		o.forget(c.Operands)
	}
	return reply.OK()
}

// Writes reports whether a command may change anything.
func Writes(args [][]byte) bool {
	c, _ := ownership.Decode(args)
	return c.Op != ownership.List
}

// RunsOnFullDisk reports whether args is a command that helps to end an owner. It must run even if disks are nearly full.
func RunsOnFullDisk(args [][]byte) bool {
	c, ok := ownership.Decode(args)
	return ok && c.Op != ownership.Open && c.Op != ownership.Put
}

// DecodePut decodes the operand of Put. ok is false if it asks for more than a string under a condition.
func DecodePut(operand []byte) (p *flotillav1.Put, ok bool) {
	p = new(flotillav1.Put)
	if p.UnmarshalVT(operand) != nil {
		return nil, false
	}
	hasOptions := p.TtlMs != 0 || p.ExpireAtMs != 0 || p.KeepTtl || p.Previous || p.Type != 0
	knowsCondition := p.Condition >= flotillav1.Put_ALWAYS && p.Condition <= flotillav1.Put_IF_VALUE
	return p, !hasOptions && knowsCondition && !keyname.IsHidden(p.Key) && len(p.Value) <= limits.StringBytesMax
}

// ownerRecords gives a command access to an owner's records.
type ownerRecords struct {
	id    ownership.ID
	space *keyspace.Space
	lease *keyspace.Key
}

func recordsOf(space *keyspace.Space, id ownership.ID) ownerRecords {
	return ownerRecords{id: id, space: space, lease: space.Stored(id.Lease())}
}

func (o ownerRecords) reservation() *keyspace.Key { return o.space.Stored(o.id.Number().Reservation()) }

// keyList is a decoded key list.
type keyList struct {
	key    *keyspace.Key
	tables *keyspace.Tables
	// entries maps the stored names of keys to their stamps.
	entries   keyspace.Table
	lastStamp uint64
	// pruneAt is the number of entries at which the key list is pruned.
	pruneAt uint64
}

// keyList returns the owner's key list. If there is none, exists is false, and keyList.save creates it.
func (o ownerRecords) keyList() (r *keyList, exists bool) {
	key := o.space.Stored(o.id.KeyList())
	exists = key.Exists()
	r = &keyList{key: key, tables: key.KeyList()}
	r.entries, _ = r.tables.Maps()
	head := bytes.NewReader(r.tables.Head())
	// A key list that does not exist has no head, and both numbers are then 0.
	r.lastStamp, _ = binary.ReadUvarint(head)
	r.pruneAt, _ = binary.ReadUvarint(head)
	return r, exists
}

func (r *keyList) save(sweepTime int64) {
	r.tables.SetHead(binary.AppendUvarint(binary.AppendUvarint(nil, r.lastStamp), r.pruneAt), sweepTime)
}

func (r *keyList) needsPruning() bool { return uint64(r.entries.Len()) >= r.pruneAt }

func (r *keyList) nextPruneAt() uint64 { return 2*uint64(r.entries.Len()) + pruneSlack }

// sweepNow returns a sweep time that is due, and not later than the key list's.
func (o ownerRecords) sweepNow(r *keyList) int64 {
	return min(r.tables.SweepTime(), max(o.space.Now()-backdateMs, 1))
}

func (o ownerRecords) open(ttlMs int64) reply.Reply {
	if o.reservation().IsPresent() {
		return reply.Null()
	}
	o.reservation().SetOwnerRecord(0)
	expiry := o.space.Now() + ttlMs
	o.lease.SetOwnerRecord(expiry)
	r, _ := o.keyList()
	r.pruneAt = r.nextPruneAt()
	r.save(expiry)
	return reply.Bulk([]byte(o.id))
}

func (o ownerRecords) put(operand []byte) reply.Reply {
	p, ok := DecodePut(operand)
	if !ok {
		return malformed
	}
	r, exists := o.keyList()
	// Depend only on the presence of the lease, so that a renewal causes no conflict.
	if !o.lease.IsPresent() || !exists {
		return reply.Null()
	}
	key := o.space.Stored(p.Key)
	result := new(flotillav1.Result)
	if meetsCondition(key, p) {
		key.SetBytes(p.Value, o.id.Number().Mark(p.Key))
		r.lastStamp++
		r.entries.Put(p.Key, binary.AppendUvarint(nil, r.lastStamp))
		sweepTime := r.tables.SweepTime()
		if r.needsPruning() {
			sweepTime = o.sweepNow(r)
		}
		r.save(sweepTime)
	} else {
		result = conditionFailed(key, p)
	}
	encoded, err := result.MarshalVT()
	if err != nil {
		return reply.Error("ERR " + err.Error())
	}
	return reply.Bulk(encoded)
}

func meetsCondition(key *keyspace.Key, p *flotillav1.Put) bool {
	switch p.Condition {
	case flotillav1.Put_IF_ABSENT:
		return !key.Exists()
	case flotillav1.Put_IF_PRESENT:
		return key.Exists()
	case flotillav1.Put_IF_VERSION:
		if p.Version == 0 {
			return !key.Exists()
		}
		return key.HasVersion(p.Version)
	case flotillav1.Put_IF_VALUE:
		return key.Exists() && key.Kind() == keyspace.KindString && key.Size() == len(p.Expected) && bytes.Equal(key.Bytes(), p.Expected)
	}
	return true
}

// conditionFailed describes the key that a put has found. Like a plain put, it reveals the value only for the conditions
// that need the right to read it.
func conditionFailed(key *keyspace.Key, p *flotillav1.Put) *flotillav1.Result {
	result := &flotillav1.Result{Status: flotillav1.Result_CONDITION_FAILED}
	if !key.Exists() {
		return result
	}
	result.Existed = true
	result.Version = key.Version()
	result.ExpireAtMs = key.Expires()
	result.Type = uint32(key.Kind())
	switch {
	case p.Condition < flotillav1.Put_IF_VERSION || key.Kind() != keyspace.KindString:
	case key.Size() > limits.EntryResultBytesMax:
		result.Type |= uint32(keyspace.FlagLarge)
	default:
		result.Value = key.Bytes()
	}
	return result
}

// end reports whether the owner may still have keys.
func (o ownerRecords) end() (hasKeys bool) {
	o.lease.Delete()
	r, exists := o.keyList()
	if !exists || o.deleteIfEmpty(r) {
		return false
	}
	if sweepTime := o.sweepNow(r); sweepTime < r.tables.SweepTime() {
		r.save(sweepTime)
	}
	return true
}

// deleteIfEmpty deletes an empty key list, and frees the owner's number. It must be called only after the owner has ended.
func (o ownerRecords) deleteIfEmpty(r *keyList) (isDeleted bool) {
	if r.entries.Len() > 0 {
		return false
	}
	o.reservation().Delete()
	return r.key.Delete()
}

func (o ownerRecords) sweep() sweepResult {
	r, exists := o.keyList()
	switch {
	case !exists:
		return nothingToDo
	case !o.lease.Exists():
		// The sweep time stays, so that the state machine keeps reporting the key list until it is gone.
		if o.deleteIfEmpty(r) {
			return nothingToDo
		}
		return removeKeys
	}
	next := nothingToDo
	if r.needsPruning() {
		// Forget lowers this again. If the pruning fails, the next one begins when the key list has doubled.
		r.pruneAt = r.nextPruneAt()
		next = pruneKeyList
	}
	r.save(o.lease.Expires())
	return next
}

func (o ownerRecords) list(from []byte) (entries [][]byte) {
	r, _ := o.keyList()
	size := 0
	r.entries.EachFrom(from, func(name, stamp []byte) bool {
		entries = append(entries, name, stamp)
		size += len(name)
		return len(entries) < 2*pageEntriesMax && size < pageBytesMax
	})
	return entries
}

func (o ownerRecords) remove(names [][]byte) {
	for _, name := range names {
		if key := o.space.Stored(name); key.Expires() == o.id.Number().Mark(name) {
			key.Delete()
		}
	}
}

func (o ownerRecords) forget(entries [][]byte) {
	r, exists := o.keyList()
	if !exists {
		return
	}
	for entry := range slices.Chunk(entries, 2) {
		if stamp, _ := r.entries.Get(entry[0]); bytes.Equal(stamp, entry[1]) {
			r.entries.Delete(entry[0])
		}
	}
	if !o.lease.IsPresent() && o.deleteIfEmpty(r) {
		return
	}
	r.pruneAt = min(r.pruneAt, r.nextPruneAt())
	r.save(r.tables.SweepTime())
}
