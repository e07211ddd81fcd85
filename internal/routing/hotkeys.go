package routing

import (
	"hash/crc32"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// In a two-phase commit, each participant group locks its keys on a Prepare request, and one group, the home, then commits
// without locks. If many transactions wait for a key of a participant, that group offers to be their home. The router takes
// one offer for each call, and for one attempt. If that fails, the call queues again and keeps its place, so it cannot
// starve.

// inviteOffer adds to a Prepare what its group needs to make an offer. The requests of a batch take no offer, because their
// home is the group that runs it. Large transactions take none, because they would be sent once more.
func (p *party) inviteOffer(prepare *flotillav1.Txn) {
	if t := p.txn; prepare.Wait && !prepare.Runs && !prepare.Shared && prepare.Ticket == 0 && t.call.Bytes <= limits.MergedBytesMax {
		prepare.TakesOffer = !t.hasHadOffer
		prepare.OtherKeys = p.otherKeys()
	}
}

// otherKeys returns distinct hashes of the transaction's keys in other groups.
func (p *party) otherKeys() (hashes []uint32) {
	add := func(key []byte) {
		if hash := crc32.ChecksumIEEE(key); len(hashes) < limits.OtherKeysMax && !slices.Contains(hashes, hash) {
			hashes = append(hashes, hash)
		}
	}
	for _, part := range p.txn.parts {
		if part.group == p.group {
			continue
		}
		for _, c := range part.wire.Compares {
			add(c.GetKey())
		}
		for _, ops := range [2][]*flotillav1.Op{part.wire.Ops, part.wire.Otherwise} {
			for _, op := range ops {
				key, _ := wire.OpKey(op)
				add(key)
			}
		}
	}
	return hashes
}

// noteOffer records the offer in the refusal of a Prepare, if there is one.
func (c *Call) noteOffer(refusal *flotillav1.Response) {
	if refusal.GetOffersToDecide() && c.isPrepare() && c.Request.Txn.TakesOffer {
		c.party.txn.offeredHome = c.party.group
		c.party.txn.hasHadOffer = true
	}
}

// takeOffer makes the group that has offered it the home of a new attempt, unless its shards have moved away. A shared
// attempt has another home, and would wait for its groups out of order.
func (t *transaction) takeOffer() {
	if i := slices.IndexFunc(t.parties, func(p *party) bool { return p.group == t.offeredHome }); i >= 0 && !t.isShared {
		home := t.parties[i]
		t.parties = append(slices.Delete(t.parties, i, i+1), home)
	}
	t.offeredHome = 0
}

// yields reports whether a participant is locked out of order, that is, before a home with a lower ID. Its Prepare then
// waits for no lock, and its own locks give way to other requests.
func (p *party) yields() bool { return !p.txn.isShared && p.group > p.txn.home().group }
