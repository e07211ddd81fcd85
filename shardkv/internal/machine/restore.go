package machine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Reload rebuilds what the machine keeps in memory. It must be called after the start, and
// after a snapshot was installed.
func (m *Machine) Reload(r *statestore.Replica) (Update, error) {
	view, err := r.View()
	if err != nil {
		return Update{}, err
	}
	defer view.Close()
	if err := m.restore(r, view); err != nil {
		return Update{}, err
	}
	scans, err := m.newScans()
	if err != nil {
		return Update{}, fmt.Errorf("group %d: exports: %w", m.group, err)
	}
	m.movesChanged = true
	applied, _, _, err := view.Applied()
	m.Names.cache.Reset(uint64(applied))
	m.lastWrites = lastWrites{lastUnknownChange: applied}
	if applied == m.loss.index && applied > 0 {
		// The next entry may rest on keys that the leader has read at this index, before they were deleted.
		m.lastWrites.lastUnknownChange++
	}
	for _, sh := range m.sortedShards {
		sh.historyBegin = sh.Writes
	}
	m.History.restart(applied, m.sortedShards)
	return m.publish(Update{Applied: applied, Time: m.state.Time, Moment: m.state.Moment, Closed: m.state.Closed, LastBackupTime: m.state.LastBackupTime, Shards: m.sortedShards, Scans: scans, Txns: m.allTxns()}), err
}

func (m *Machine) restore(r *statestore.Replica, view *statestore.View) error {
	m.replica = r
	m.tracker = changeTracker{}
	m.state = GroupRecord{}
	if b, ok, err := view.Get(groupKey()); err != nil {
		return err
	} else if ok {
		m.state, err = decodeGroupRecord(b)
		if err != nil {
			return fmt.Errorf("group %d: its own record: %w", m.group, err)
		}
	}
	m.storedState = m.state
	if err := m.restoreShards(view); err != nil {
		return fmt.Errorf("group %d: shards: %w", m.group, err)
	}
	var err error
	if m.loss, err = readLoss(view); err != nil {
		return fmt.Errorf("group %d: its last loss: %w", m.group, err)
	}
	if err := m.restoreTxns(view); err != nil {
		return fmt.Errorf("group %d: transactions: %w", m.group, err)
	}
	if err := m.restoreSessions(view); err != nil {
		return fmt.Errorf("group %d: sessions: %w", m.group, err)
	}
	if err := m.restoreWatermarks(view); err != nil {
		return fmt.Errorf("group %d: compacted sessions: %w", m.group, err)
	}
	if err := m.restorePieces(view); err != nil {
		return fmt.Errorf("group %d: pieces of a command: %w", m.group, err)
	}
	if err := m.restoreCleanups(view); err != nil {
		return fmt.Errorf("group %d: collections: %w", m.group, err)
	}
	if err := m.restoreExpiries(view); err != nil {
		return fmt.Errorf("group %d: expiries: %w", m.group, err)
	}
	return nil
}

func (m *Machine) restoreShards(view *statestore.View) error {
	clear(m.shards)
	for _, sh := range m.sortedShards {
		sh.endScan()
	}
	m.sortedShards = nil
	m.dirtyShards = nil
	m.savedShards = nil
	m.sessionTotals = tally{}
	if err := EachShard(view, func(id shardmap.ShardID, record ShardRecord) { m.addShard(id, record) }); err != nil {
		return err
	}
	for _, sh := range m.sortedShards {
		if sh.State == ShardExporting || sh.State == ShardHandedOff {
			sh.export = new(Export)
		}
	}
	if err := m.restoreImports(view); err != nil {
		return err
	}
	for _, sh := range m.sortedShards {
		if sh.importState == nil && (sh.State == ShardImporting || sh.Unverified) {
			return fmt.Errorf("%w: shard %d is %s, but the record of its import is missing", errMalformed, sh.ID, sh.describe())
		}
	}
	return nil
}

func (m *Machine) restoreImports(view *statestore.View) error {
	it := view.NewIter([]byte{kindImport}, []byte{kindImport + 1})
	for ok := it.First(); ok; ok = it.Next() {
		importState, err := decodeImport(bytes.Clone(it.Value()))
		var sh *Shard
		if len(it.Key()) == kindBytes+shardBytes {
			sh = m.shards[shardmap.ShardID(binary.BigEndian.Uint32(it.Key()[kindBytes:]))]
		}
		if err != nil || sh == nil {
			it.Close()
			return errMalformed
		}
		sh.importState = importState
	}
	return it.Close()
}

// addShard adds a shard that the group did not know.
func (m *Machine) addShard(id shardmap.ShardID, record ShardRecord) *Shard {
	sh := &Shard{ShardRecord: record, ID: id, savedWrites: record.Writes, sessions: newSessions(new(tally))}
	sh.resetExpiries()
	if record.State.Serves() {
		sh.sessions.attachToTotals(&m.sessionTotals)
	}
	m.shards[id] = sh
	i, _ := slices.BinarySearchFunc(m.sortedShards, id, func(sh *Shard, id shardmap.ShardID) int { return cmp.Compare(sh.ID, id) })
	m.sortedShards = slices.Insert(m.sortedShards, i, sh)
	return sh
}

// EachShard visits all shards that the group knows, in ascending order.
func EachShard(view *statestore.View, visit func(shardmap.ShardID, ShardRecord)) error {
	it := view.NewIter([]byte{kindShard}, []byte{kindShard + 1})
	for ok := it.First(); ok; ok = it.Next() {
		record, err := decodeShardRecord(it.Value())
		if err != nil || len(it.Key()) != kindBytes+shardBytes {
			it.Close()
			return errMalformed
		}
		visit(shardmap.ShardID(binary.BigEndian.Uint32(it.Key()[kindBytes:])), record)
	}
	return it.Close()
}

// restoreSessions rebuilds the sessions and write counts of all shards from their stored answers.
func (m *Machine) restoreSessions(view *statestore.View) error {
	err := eachAnswer(view, []byte{kindAnswer}, []byte{kindAnswer + 1}, func(p answerLocation, head answerHead, _ []byte, size int) {
		sh := m.shards[p.shard]
		if sh == nil || sh.Incarnation != p.inc {
			return
		}
		sh.Writes = max(sh.Writes, head.writes)
		s := sh.sessions.open(p.id)
		s.lowest = max(s.lowest, head.lowest)
		s.queue = append(s.queue, keptAnswer{seq: head.seq, size: size, slot: p.slot})
	})
	if err != nil {
		return err
	}
	m.nextSessionEnd = math.MaxInt64
	for _, sh := range m.sortedShards {
		for id, s := range sh.sessions.byID {
			if err := sh.sessions.rebuild(s); err != nil {
				return fmt.Errorf("shard %d, session %x: %w", sh.ID, id.Client, err)
			}
		}
		m.noteEnd(sh)
	}
	return nil
}

// restoreExpiries finds when the first key of each shard expires.
func (m *Machine) restoreExpiries(view *statestore.View) error {
	m.nextExpiry = math.MaxInt64
	it := view.NewIter(allExpiries())
	for _, sh := range m.sortedShards {
		for i := range sh.expiries {
			if err := sh.expiries[i].restore(it); err != nil {
				it.Close()
				return err
			}
		}
		m.noteDue(sh)
	}
	return it.Close()
}
