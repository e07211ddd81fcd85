package machine

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newGroup returns a group with the shards 0 to shards-1, at the recording's level. From then on the hash covers all
// fields of answers.
func (rec *recording) newGroup(t *testing.T, shards int) *rig {
	rec.withTxnFields = true
	rec.withLaterFields = true
	r := newRig(t)
	rec.watch(r)
	r.assignShards(t, rec.time, shards)
	rec.raiseLevel(t, r)
	return r
}

// typedKey returns the name of a key, of any sort that the state machine tells apart at the recording's level.
func (rec *recording) typedKey() []byte {
	const placeID = "ABCDEFGHIJKLMNOPQRSTUV2345"
	names := [][]byte{
		[]byte("a"), []byte("b"), []byte("z\x00"), keyname.InDatabase(3, []byte("a")), []byte("etcd:{e}"), []byte("etcd:{f}"),
		[]byte("{q}/lock/" + placeID), []byte("q{q}.lock/" + placeID), []byte("q/lock/" + placeID),
	}
	if rec.level >= protocol.Level6 {
		names = append(names, ownership.Number(5).Reservation())
	}
	return pickOf(rec, names...)
}

// pagedValue returns the value of a hash that has the given ID, and two fields in pages. expiringFields of them expire, at
// the given time.
func pagedValue(id, expiringFields uint64, expires int64) []byte {
	value := binary.BigEndian.AppendUint64(nil, id)
	value = append(value, 3, 0, 2, 9, 0, byte(2*expiringFields))
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(value, uint64(expires)), uint64(expires))
}

// typedPut returns the operations that store a value of a random type, with its pages. Types are given as numbers, so
// that a changed constant changes the hash.
func (rec *recording) typedPut(key []byte) []Op {
	types := []byte{0, 1, 2, 0x41}
	if rec.level >= protocol.Level3 {
		types = append(types, 0x51)
	}
	if rec.level >= protocol.Level4 && strings.HasPrefix(string(key), "etcd:") {
		types = []byte{0, 6, 0x56}
	}
	if keyname.IsHidden(key) {
		types = []byte{7, 0x57}
	}
	root := Op{Kind: OpPut, Key: key, Type: pickOf(rec, types...), Value: rec.value()}
	rec.setRandomExpiry(&root)
	if rec.level >= protocol.Level6 && rec.pick(6) == 0 {
		root.TTL, root.ExpireAt = 0, ownership.Number(5).Mark(key)
	}
	if root.Type&0x40 == 0 {
		return []Op{root}
	}
	id := uint64(1 + rec.pick(1000))
	root.Value = pagedValue(id, uint64(1+rec.pick(2)), rec.time+int64(rec.pick(300)))
	ops := []Op{root}
	for page := range pickOf[uint32](rec, 1, 2, 3, 70) {
		ops = append(ops, Op{Kind: OpPut, Key: keyname.Page(key, id, page), Type: 0x20, Value: []byte("page")})
	}
	return ops
}

// typedOps returns random operations on one key, of the kinds that Redis programs propose.
func (rec *recording) typedOps(key []byte) []Op {
	switch choice := rec.pick(8); {
	case choice == 0:
		return []Op{{Kind: OpDelete, Key: key}}
	case choice <= 2:
		return []Op{{Kind: OpSplice, Key: key, Type: byte(1 + rec.pick(2)), ExpireAt: pickOf(rec, 0, rec.time+500), Offset: uint64(rec.pick(3)), CutBytes: uint64(rec.pick(3)), Value: rec.value()}}
	case choice == 3 && rec.level >= protocol.Level3:
		return []Op{{Kind: OpPut, Key: keyname.Receipt(key, rec.key()), Type: 0x23, ExpireAt: rec.time + 1000, Value: []byte("+OK")}}
	}
	return rec.typedPut(key)
}

// recordValues writes values of all types, in all sorts of keys, and removes them in all ways.
func recordValues(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 1)
	for i := range 1200 {
		rec.advanceTime()
		key := rec.typedKey()
		w := plain(0, rec.typedOps(key)...)
		switch rec.pick(16) {
		case 0, 1, 2:
			w.Ops = []Op{{Kind: OpGet, Key: key, AnyType: rec.pick(2) == 0, NoValue: rec.pick(4) == 0}, scanAll()}
		case 3, 4, 5:
			if o := rec.op(); !o.HasSpan() && !keyname.IsHidden(key) {
				o.Key = key
				w.Ops = []Op{o}
			}
		case 6:
			spans := []Span{{}, {Start: []byte{0}}, {Prefix: []byte("a")}, {Prefix: keyname.InDatabase(3, nil)}}
			w.Ops = []Op{{Kind: OpClear, Span: pickOf(rec, spans...)}}
		case 7:
			read := rec.read(t, r, 0, key)
			w.Compares = []Compare{ContentIs(key, Record{Type: read.Type, Expires: read.Expires, Value: pickOf(rec, read.Value, nil)})}
		case 8:
			if rec.level >= protocol.Level4 {
				w.Compares = []Compare{Exists(key)}
				w.Ops = []Op{{Kind: pickOf(rec, OpPut, OpDelete), Key: key, Type: 1, Shrinks: true}}
			}
		case 9:
			w.Shard = 1 // The group does not serve it.
		}
		rec.apply(t, r, w)
		if i%5 == 0 {
			rec.recordStored(t, r)
		}
	}
	recordBacklogOfExpiries(t, rec, r)
}

// read returns what a program would see of a key.
func (rec *recording) read(t *testing.T, r *rig, shard shardmap.ShardID, key []byte) Result {
	a := rec.apply(t, r, plain(shard, Op{Kind: OpGet, Key: key, AnyType: true}))
	if a.Refused != CodeOK {
		return Result{}
	}
	return a.Results[0]
}

// recordBacklogOfExpiries lets more keys expire at once than an entry removes.
func recordBacklogOfExpiries(t *testing.T, rec *recording, r *rig) {
	var ops []Op
	for i := range 400 {
		name := fmt.Sprintf(pickOf(rec, "k%d", "etcd:{%d}"), i)
		ops = append(ops, Op{Kind: OpPut, Key: []byte(name), TTL: 1000})
	}
	rec.apply(t, r, plain(0, ops...))
	rec.time += 2000
	for range 10 {
		rec.apply(t, r, pickOf[Command](rec, TimeOnly{}, plain(0, put("k", string(rec.value())))))
		rec.recordStored(t, r)
	}
}
