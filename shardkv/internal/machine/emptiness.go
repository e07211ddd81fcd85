package machine

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// content says what keeps a shard from being empty, which a restore or an import requires. If the shard has several kinds,
// the highest counts. An owner is a client's lease, a virtual etcd is an etcd key space stored in one key, a receipt is the
// stored reply of a command that must not run twice, and a page is a part of a large value.
type content int

const (
	// ancillaryRecords are receipts, and the pages of values that were deleted or not completely restored.
	ancillaryRecords content = iota
	ownerRecords
	virtualEtcds
	ordinaryKeys
)

// contentTexts continues the sentence "shard 1 has". Clients see only ordinary keys, so the others come with advice.
var contentTexts = [...]string{
	ancillaryRecords: "receipts of ONCE, or parts of deleted values: if the cluster has no keys, FLUSHALL removes them",
	ownerRecords:     "the records of a program's Owner, which FLUSHALL does not remove: stop that program, and wait for the owner's TTL",
	virtualEtcds:     "a virtual etcd, which FLUSHALL does not remove: see flotilla etcd list and flotilla etcd delete",
	ordinaryKeys:     "keys",
}

// refuseContent returns the refusal for a group with the given shards, which are not empty.
func refuseContent(b *statestore.Batch, shards []*Shard) (*Answer, error) {
	worstShard, worst := shards[0], ancillaryRecords
	for _, sh := range shards {
		c, err := sh.content(b)
		if err != nil {
			return nil, err
		}
		if c > worst {
			worstShard, worst = sh, c
		}
		if worst == ordinaryKeys {
			break
		}
	}
	return refuseInvalid("shard %d has %s", worstShard.ID, contentTexts[worst]), nil
}

// content reads the shard's virtual etcds, and at most one record of each other kind.
func (sh *Shard) content(b *statestore.Batch) (c content, err error) {
	lo, hi := spaceOf(kindValue, sh)
	it := b.Iter(lo, hi)
	for ok := it.First(); ok && c < ordinaryKeys && err == nil; {
		name := it.Key()[spaceBytes:]
		if keyname.IsHidden(name) {
			if keyname.IsOwnership(name) {
				c = max(c, ownerRecords)
			}
			// Reserved names of all kinds have a prefix of the same length.
			kindEnd := min(len(it.Key()), spaceBytes+len(keyname.OwnershipPrefix()))
			ok = it.SeekGE(successor(it.Key()[:kindEnd]))
			continue
		}
		var r Record
		r, err = decodeRecord(it.Value())
		c = virtualEtcds
		if !isEtcdType(r.Type) {
			c = ordinaryKeys
		}
		ok = it.Next()
	}
	return c, errors.Join(err, it.Close())
}
