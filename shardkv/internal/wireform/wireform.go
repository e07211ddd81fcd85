// Package wireform converts records of the state machine to the messages that carry them between nodes, and back.
// Client requests are validated and decoded in package requests.
package wireform

import (
	"encoding/binary"
	"math"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// EncodeNumber encodes the identifier of a transaction's step: its shard, session and sequence number.
func EncodeNumber(n machine.TxnNumber) *flotillav1.TxnNumber {
	return &flotillav1.TxnNumber{Shard: uint64(n.Shard), ClientId: n.ID.Client, BirthMs: n.ID.Birth, Seq: n.Seq}
}

// DecodeNumber is the reverse of EncodeNumber.
func DecodeNumber(w *flotillav1.TxnNumber) machine.TxnNumber {
	return machine.TxnNumber{Shard: shardmap.ShardID(w.GetShard()), ID: machine.SessionID{Client: w.GetClientId(), Birth: w.GetBirthMs()}, Seq: w.GetSeq()}
}

// EncodeDecisions encodes the decisions of transactions, which move with a shard.
func EncodeDecisions(decisions []*machine.Decision) (encoded []*flotillav1.TxnDecision) {
	for _, d := range decisions {
		w := &flotillav1.TxnDecision{Home: EncodeNumber(d.Home), Verdict: flotillav1.Txn_Verdict(d.Verdict), Order: d.Order}
		for _, n := range d.Participants {
			w.Participants = append(w.Participants, EncodeNumber(n))
		}
		for _, turn := range d.Turns {
			w.Groups, w.After = append(w.Groups, uint64(turn.Group)), append(w.After, EncodeNumber(turn.After))
		}
		encoded = append(encoded, w)
	}
	return encoded
}

// DecodeDecisions is the reverse of EncodeDecisions.
func DecodeDecisions(encoded []*flotillav1.TxnDecision) (decisions []*machine.Decision) {
	for _, w := range encoded {
		d := &machine.Decision{Home: DecodeNumber(w.GetHome()), Verdict: machine.Verdict(w.GetVerdict())}
		for _, n := range w.GetParticipants() {
			d.Participants = append(d.Participants, DecodeNumber(n))
		}
		if n := len(d.Participants); w.GetOrder() != 0 && len(w.Groups) == n && len(w.After) == n {
			d.Order = w.Order
			for i, group := range w.Groups {
				d.Turns = append(d.Turns, machine.Turn{Group: raft.GroupID(group), After: DecodeNumber(w.After[i])})
			}
		}
		decisions = append(decisions, d)
	}
	return decisions
}

// EncodeSum encodes the digest of a shard's keys, or of the answers that it has recorded for retries.
func EncodeSum(s machine.Sum) *flotillav1.CopyDigest {
	return &flotillav1.CopyDigest{High: s.High, Low: s.Low, Count: s.Count, Bytes: s.Bytes}
}

// DecodeSum is the reverse of EncodeSum.
func DecodeSum(w *flotillav1.CopyDigest) machine.Sum {
	return machine.Sum{High: w.GetHigh(), Low: w.GetLow(), Count: w.GetCount(), Bytes: w.GetBytes()}
}

// SetItems puts the items of a moving shard, which are its keys and recorded answers, into a response. They stay
// packed if r.ByDigests is true. The response shares memory with the page.
func SetItems(r *flotillav1.PullResponse, page *machine.CopyPage) {
	if r.GetByDigests() {
		r.Packed = page.Packed
	} else {
		items := page.Items()
		r.Items = make([]*flotillav1.MoveItem, len(items))
		for i, item := range items {
			r.Items[i] = &flotillav1.MoveItem{Kind: uint32(item.Kind), Name: item.Name, There: item.Stored != nil, Stored: item.Stored}
		}
	}
	r.Checksum = PageChecksum(r)
}

// DecodeItems returns the items of a page, which share its memory. It returns false if the page is damaged, or has an
// item that a replica could not apply.
func DecodeItems(r *flotillav1.PullResponse) (items []machine.MoveItem, ok bool) {
	if r.GetChecksum() != PageChecksum(r) {
		return nil, false
	}
	if r.GetByDigests() {
		items, ok = machine.UnpackItems(r.GetPacked())
	} else {
		items, ok = decodeItemList(r.GetItems())
	}
	for i := range items {
		if item := &items[i]; !item.WellFormed(item.Stored != nil) {
			return nil, false
		}
	}
	return items, ok
}

func decodeItemList(encoded []*flotillav1.MoveItem) (items []machine.MoveItem, ok bool) {
	items = make([]machine.MoveItem, len(encoded))
	for i, w := range encoded {
		if w.GetKind() > math.MaxUint8 {
			return nil, false
		}
		items[i] = machine.MoveItem{Kind: byte(w.GetKind()), Name: w.GetName()}
		if w.GetThere() {
			items[i].Stored = w.GetStored()
		}
		if w.GetThere() && items[i].Stored == nil {
			items[i].Stored = []byte{}
		}
	}
	return items, true
}

// PageChecksum returns the checksum of a page's items, packed or not.
func PageChecksum(r *flotillav1.PullResponse) uint64 {
	if r.GetByDigests() {
		return xxhash.Sum64(r.GetPacked())
	}
	return ItemsChecksum(r.GetItems())
}

// ItemsChecksum returns a checksum that detects corruption of items in transit.
func ItemsChecksum(items []*flotillav1.MoveItem) uint64 {
	var b []byte
	h := xxhash.New()
	for _, w := range items {
		b = append(b[:0], byte(w.GetKind()))
		b = binary.AppendUvarint(b, uint64(len(w.GetName())))
		b = append(b, w.GetName()...)
		present := byte(0)
		if w.GetThere() {
			present = 1
		}
		b = binary.AppendUvarint(append(b, present), uint64(len(w.GetStored())))
		_, _ = h.Write(b)
		_, _ = h.Write(w.GetStored())
	}
	return h.Sum64()
}
