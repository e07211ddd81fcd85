package machine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const txnKeyBytes = kindBytes + shardBytes + sessionIDBytes + 8

// key is where an intent or a decision with this number is stored.
func (n TxnNumber) key(kind byte) []byte {
	b := append(make([]byte, 0, txnKeyBytes), kind)
	b = n.ID.append(binary.BigEndian.AppendUint32(b, uint32(n.Shard)))
	return binary.BigEndian.AppendUint64(b, n.Seq)
}

func splitTxnKey(b []byte) (n TxnNumber, ok bool) {
	if len(b) != txnKeyBytes {
		return TxnNumber{}, false
	}
	rest := b[kindBytes+shardBytes:]
	return TxnNumber{Shard: shardmap.ShardID(binary.BigEndian.Uint32(b[kindBytes:])), ID: parseSessionID(rest), Seq: binary.BigEndian.Uint64(rest[sessionIDBytes:])}, true
}

func appendLockKey(buf []byte, shard shardmap.ShardID, inc Incarnation, key []byte) []byte {
	return append(appendSpace(buf, kindLock, shard, inc), key...)
}

// lockKey returns the store key of the lock marker for key. The result is valid until the next call.
func (m *Machine) lockKey(sh *Shard, key []byte) []byte {
	m.scratch.key = appendLockKey(m.scratch.key[:0], sh.ID, sh.Incarnation, key)
	return m.scratch.key
}

func (n TxnNumber) compare(o TxnNumber) int {
	return cmp.Or(cmp.Compare(n.Shard, o.Shard), cmp.Compare(n.ID.Client, o.ID.Client), cmp.Compare(n.ID.Birth, o.ID.Birth), cmp.Compare(n.Seq, o.Seq))
}

func sortedIntents(intents map[TxnNumber]*Intent) []*Intent {
	return slices.SortedFunc(maps.Values(intents), func(a, b *Intent) int { return a.Number.compare(b.Number) })
}

func sortedDecisions(decisions map[TxnNumber]*Decision) []*Decision {
	return slices.SortedFunc(maps.Values(decisions), byOrder)
}

// encodeHead encodes the fields that precede the parts.
func (intent *Intent) encodeHead(e *encoder) {
	intent.Home.encode(e)
	e.byte(byte(intent.Verdict) | bitIf(intent.IsShared, sharedFlag))
	e.int(intent.Time)
	e.uint(intent.lowest)
	e.uint(intent.ResultBytes)
}

// withFailures returns an encoding that ends with the intent's parts, followed by its failures if it has any.
func (intent *Intent) withFailures(encoded []byte) []byte {
	if len(intent.Failures) == 0 {
		return encoded
	}
	e := encoder{b: slices.Clip(encoded)}
	encodeFailures(&e, intent.Failures)
	return e.b
}

// decodeIntent returns an intent that shares memory with b.
func decodeIntent(n TxnNumber, b []byte) (*Intent, error) {
	d := decoder{b: b}
	intent := &Intent{Number: n, Home: decodeTxnNumber(&d), Verdict: Verdict(d.byte()), Time: d.int(), lowest: d.uint(), ResultBytes: d.uint(), Parts: decodeTxnParts(&d), size: len(b)}
	intent.IsShared = intent.Verdict&sharedFlag != 0
	intent.Verdict &^= sharedFlag
	if len(d.b) > 0 {
		intent.Failures = decodeFailures(&d)
	}
	return intent, d.checkEnd()
}

func (decision *Decision) encode(e *encoder) {
	e.byte(byte(decision.Verdict) | bitIf(decision.Order != 0, sharedFlag))
	encodeTxnNumbers(e, decision.Participants)
	if decision.Order != 0 {
		decision.encodeTurns(e)
	}
}

func decodeDecision(home TxnNumber, d *decoder) *Decision {
	decision := &Decision{Home: home, Verdict: Verdict(d.byte()), Participants: decodeTxnNumbers(d)}
	if decision.Verdict&sharedFlag != 0 {
		decision.Verdict &^= sharedFlag
		decision.decodeTurns(d)
	}
	return decision
}

func (m *Machine) storeDecision(b *statestore.Batch, decision *Decision) {
	e := m.scratch.resetEncoder()
	decision.encode(e)
	b.Set(decision.Home.key(kindDecision), e.b)
	decision.size = len(e.b)
	m.txns.addDecision(decision)
}

func (t *txns) addDecision(decision *Decision) {
	t.dropDecision(decision.Home)
	t.decisions[decision.Home] = decision
	t.decisionBytes += decision.size
	if decision.Order != 0 {
		i, _ := slices.BinarySearchFunc(t.shared, decision, byOrder)
		t.shared = slices.Insert(t.shared, i, decision)
	}
}

func (t *txns) dropDecision(home TxnNumber) {
	if decision := t.decisions[home]; decision != nil {
		t.decisionBytes -= decision.size
		delete(t.decisions, home)
		if i, isShared := slices.BinarySearchFunc(t.shared, decision, byOrder); isShared {
			t.shared = slices.Delete(t.shared, i, i+1)
		}
	}
}

// forget drops a decision, if there is one.
func (m *Machine) forget(b *statestore.Batch, home TxnNumber) {
	if m.txns.decisions[home] != nil {
		b.Delete(home.key(kindDecision))
		m.txns.dropDecision(home)
		m.txns.changes.Forgotten = append(m.txns.changes.Forgotten, home)
	}
}

// decisionsOf returns the decisions of a shard in a deterministic order.
func (m *Machine) decisionsOf(shard shardmap.ShardID) (decisions []*Decision) {
	for _, decision := range m.txns.decisions {
		if decision.Home.Shard == shard {
			decisions = append(decisions, decision)
		}
	}
	slices.SortFunc(decisions, byOrder)
	return decisions
}

// ReadDecisions reads the decisions of a shard. They are handed off with it.
func ReadDecisions(view *statestore.View, shard shardmap.ShardID) (decisions []*Decision, err error) {
	lo := binary.BigEndian.AppendUint32([]byte{kindDecision}, uint32(shard))
	if err := eachDecision(view, lo, successor(lo), func(decision *Decision) { decisions = append(decisions, decision) }); err != nil {
		return nil, err
	}
	return decisions, nil
}

func eachDecision(view *statestore.View, lo, hi []byte, visit func(*Decision)) error {
	it := view.NewIter(lo, hi)
	for ok := it.First(); ok; ok = it.Next() {
		home, valid := splitTxnKey(it.Key())
		d := decoder{b: it.Value()}
		decision := decodeDecision(home, &d)
		decision.size = len(it.Value())
		if err := d.checkEnd(); err != nil || !valid {
			it.Close()
			return errMalformed
		}
		visit(decision)
	}
	return it.Close()
}

// restoreTxns reads the intents and decisions of the group.
func (m *Machine) restoreTxns(view *statestore.View) error {
	m.txns.reset()
	// The Update after a restore reports all shards anyway.
	defer func() { m.lockChangeShards = nil }()
	err := eachDecision(view, []byte{kindDecision}, []byte{kindDecision + 1}, m.txns.addDecision)
	if err != nil {
		return err
	}
	it := view.NewIter([]byte{kindIntent}, []byte{kindIntent + 1})
	for ok := it.First(); ok; ok = it.Next() {
		n, valid := splitTxnKey(it.Key())
		intent, err := decodeIntent(n, bytes.Clone(it.Value()))
		if !valid || err != nil {
			it.Close()
			return errMalformed
		}
		for i := range intent.Parts {
			if !m.serves(intent.Parts[i].Shard) {
				it.Close()
				return fmt.Errorf("%w: a transaction has locked keys of shard %d, which the group does not serve", errMalformed, intent.Parts[i].Shard)
			}
		}
		m.trackIntent(intent, true /* restored */)
		if sh := m.shards[n.Shard]; sh != nil && intent.hasPartIn(n.Shard) {
			sh.sessions.open(n.ID).pins++
		}
	}
	return it.Close()
}

func (intent *Intent) hasPartIn(shard shardmap.ShardID) bool {
	return slices.ContainsFunc(intent.Parts, func(p TxnPart) bool { return p.Shard == shard })
}

// takeTxnChanges returns the changes since the last call. It omits new intents and decisions that are already gone
// again.
func (m *Machine) takeTxnChanges() TxnChanges {
	changes := m.txns.changes
	m.txns.changes = TxnChanges{}
	changes.Prepared = slices.DeleteFunc(changes.Prepared, func(intent *Intent) bool { return m.txns.intents[intent.Number] != intent })
	changes.Decided = slices.DeleteFunc(changes.Decided, func(decision *Decision) bool {
		return m.txns.decisions[decision.Home] != decision || !m.serves(decision.Home.Shard)
	})
	return changes
}

// allTxns returns all intents, and the decisions of the served shards. They are reported after the state was reloaded.
func (m *Machine) allTxns() TxnChanges {
	changes := TxnChanges{Reloaded: true, Prepared: sortedIntents(m.txns.intents)}
	for _, decision := range sortedDecisions(m.txns.decisions) {
		if m.serves(decision.Home.Shard) {
			changes.Decided = append(changes.Decided, decision)
		}
	}
	return changes
}

func (m *Machine) serves(shard shardmap.ShardID) bool {
	sh := m.shards[shard]
	return sh != nil && sh.State.Serves()
}
