package sim

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// The tests in this file cover moves that are verified by digests.

// The entries of a move to which the tests react.
const (
	entryBeginExport moveEntry = 5
	entryHandOff     moveEntry = 6
	entryDeleteCopy  moveEntry = 9
	entryBeginImport moveEntry = 10
	entryChunk       moveEntry = 11
	entryChanges     moveEntry = 12
	entryActivate    moveEntry = 13
	entryVerified    moveEntry = 16
	entryDone        moveEntry = 18
)

// The shard that moves has these keys besides those of the clients. The tests tamper with the last one.
const (
	probeKeys = 8
	probeKey  = "{c0}probe7"
)

// digestScenario moves a shard item by item, under the load of clients and without random faults.
type digestScenario struct {
	moveScenario
	shard shardmap.ShardID
	// storedProbes counts the probe keys that have been written. The move begins when all are.
	storedProbes int
	hasPut       bool
	// watch, if set, is called after each event once the probe keys are written.
	watch func()
}

func newDigestScenario(t *testing.T, seed uint64) *digestScenario {
	s := &digestScenario{moveScenario: moveScenario{T: t, step: moveSteps}}
	s.w = s.newWorld(Options{Seed: seed})
	w := s.w
	w.rollout = rollout{release: newRelease, level: newRelease}
	w.tampered = make(map[raft.ReplicaKey]bool)
	w.outvoted = make(map[raft.ReplicaKey]bool)
	w.txns.leaderFaultRate = 0
	w.profile.smallPages = true
	w.profile.smallLogs = false
	w.profile.compareEvery = time.Hour
	w.profile.scanTime = 100 * time.Millisecond
	w.profile.opEvery = 40 * time.Millisecond
	w.profile.duration = 20 * time.Second
	s.shard = shardmap.Shard([]byte(probeKey), w.profile.shards)
	w.afterEvent = s.afterEvent
	return s
}

func (s *digestScenario) afterEvent() {
	w := s.w
	if w.phase != phaseFaulty {
		return
	}
	if !s.hasPut {
		s.hasPut = true
		for i := range probeKeys {
			s.put(fmt.Sprint("{c0}probe", i), "right", func() { s.storedProbes++ })
		}
	}
	if s.storedProbes < probeKeys {
		return
	}
	// The planner may still be placing the replicas of the new groups.
	isChanging := func(r replica) bool { return r.Membership.Joint() || len(r.Membership.All()) != w.profile.replicas }
	if s.orderedAt == 0 && slices.ContainsFunc(w.replicas(), func(r replica) bool { return r.Key.Group != raft.ConfigGroup && isChanging(r) }) {
		return
	}
	if s.watch != nil {
		s.watch()
	}
	s.poll()
	if s.reachedStep == stepDone {
		w.heal()
	}
}

// put writes a key through the client of a node, and calls done when it has succeeded.
func (s *digestScenario) put(key, value string, done func()) {
	put := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key), Value: []byte(value)}}}
	s.w.anyUp().request(&flotillav1.Request{Ops: []*flotillav1.Op{put}}, func(r *flotillav1.Response, err error) {
		if err != nil || r.GetCode() != flotillav1.Code_OK {
			s.put(key, value, done)
			return
		}
		done()
	})
}

// finish runs the scenario, with all checks of the simulation.
func (s *digestScenario) finish() {
	s.Helper()
	if r := s.w.run(); r.Violation != nil {
		s.Fatalf("seed %d: %v", s.w.options.Seed, r.Violation)
	}
}

// TestALeaderFailsAtEachEntryOfAMove kills the leader of the source or of the target when a leader has applied a certain
// entry of a move. The short test does that only for a chunk, while further ones are in the target's log.
func TestALeaderFailsAtEachEntryOfAMove(t *testing.T) {
	type point struct {
		entry moveEntry
		// nth counts the entries of that kind.
		nth int
	}
	all := []point{{entryBeginExport, 2}, {entryChanges, 2}}
	for _, entry := range []moveEntry{entryBeginImport, entryBeginExport, entryChanges, entryHandOff, entryActivate, entryVerified, entryDeleteCopy, entryDone} {
		all = append(all, point{entry, 1})
	}
	for nth := 1; nth <= probeKeys; nth++ {
		all = append(all, point{entryChunk, nth})
	}
	seed, wasWindowFull := uint64(0), false
	for _, p := range size.Choose(t, []point{{entryChunk, 2}}, all) {
		for _, victim := range []string{"source", "target"} {
			seed++
			s := newDigestScenario(t, seed)
			s.victim, s.fault = victim, "kill"
			w, seen := s.w, 0
			w.onMoveEntry = func(leader *node, group raft.GroupID, kind moveEntry) {
				switch kind {
				case entryBeginExport:
					// Slow disks fill the window, and the writes leave changes to copy.
					w.profile.syncTimeMax = 40 * time.Millisecond
					s.put("{c0}probe0", "right", func() {})
					s.put("{c0}probe1", "right", func() {})
				case entryChanges:
					w.profile.syncTimeMax = 2 * time.Millisecond
				}
				if kind != p.entry {
					return
				}
				if seen++; seen == p.nth {
					w.after(0, func() {
						status, _ := leader.host.Status(group)
						wasWindowFull = wasWindowFull || (kind == entryChunk && status.Waiting >= 3)
						s.inject()
					})
				}
			}
			if p == (point{entryBeginExport, 2}) {
				// A vote that lacks voters is repeated on a new entry.
				w.onBallot = func(*node, *flotillav1.Ballot) {
					w.onBallot = nil
					w.isolate(w.leader(s.sourceGroup), 100*time.Millisecond)
				}
			}
			s.finish()
			if s.faultsInjected == 0 || s.reachedStep != stepDone {
				t.Errorf("%s at %+v: %d leaders were killed, and the move has reached the step %v", victim, p, s.faultsInjected, s.reachedStep)
			}
		}
	}
	if !wasWindowFull {
		t.Error("no leader was killed while several chunks were in the log")
	}
}

// TestAVoteWaitsForARestartedReplica restarts a follower of the source before the vote. No page may be copied until that
// replica has computed its digest again, and has voted.
func TestAVoteWaitsForARestartedReplica(t *testing.T) {
	s := newDigestScenario(t, 1)
	w := s.w
	w.profile.scanTime = 400 * time.Millisecond
	var restarted *node
	var ballots []flotillav1.Ballot_Kind
	w.onBallot = func(voter *node, b *flotillav1.Ballot) {
		if voter == restarted {
			ballots = append(ballots, b.GetKind())
		}
	}
	hasBegun := false
	w.onMoveEntry = func(leader *node, group raft.GroupID, kind moveEntry) {
		switch {
		case kind == entryChunk && !slices.Contains(ballots, flotillav1.Ballot_KIND_DIGEST):
			w.fail("Good Copies", "a page was copied after the restarted replica's ballots %v", ballots)
		case kind == entryBeginExport && !hasBegun:
			hasBegun = true
			status, _ := leader.host.Status(group)
			s.watch = func() {
				// The replica restarts from a state after BeginExport, so it cannot vote on that entry.
				if follower := s.follower(group); follower.Applied >= status.Commit {
					restarted, s.watch = follower.n, nil
					restarted.states.Flush()
					restarted.crash()
					restarted.restartIfDown()
				}
			}
		}
	}
	s.finish()
	if !slices.Contains(ballots, flotillav1.Ballot_KIND_PENDING) || s.reachedStep != stepDone {
		t.Errorf("the replica's ballots are %v, and the move has reached the step %v; want a pending one, and done", ballots, s.reachedStep)
	}
}

func (s *digestScenario) follower(group raft.GroupID) replica {
	voters := s.w.runningVoters(group)
	return voters[slices.IndexFunc(voters, func(r replica) bool { return r.Role != raft.Leader })]
}

// wrongness is a way in which a stored copy differs. All records keep valid checksums.
type wrongness string

const (
	changed wrongness = "changed"
	lost    wrongness = "lost"
	surplus wrongness = "surplus"
)

// wrongMove is a move during which some replicas get a wrong record.
type wrongMove struct {
	*digestScenario
	how wrongness
	// isOverwritten is true if a client writes the wrong key as soon as it can.
	isOverwritten bool
	// isServedAgain is true once a read has succeeded after a quarantine.
	isServedAgain bool
}

// expectRead reads a key of the shard until its group answers. Then it checks the answer, and calls done.
func (m *wrongMove) expectRead(isRefused bool, done func()) {
	get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(probeKey)}}}
	m.w.anyUp().request(&flotillav1.Request{Ops: []*flotillav1.Op{get}}, func(_ *flotillav1.Response, err error) {
		failure, _ := errors.AsType[noAnswerError](err)
		switch isQuarantined := strings.Contains(failure.message, "quarantine"); {
		case err != nil && !isQuarantined:
			m.expectRead(isRefused, done)
		case isQuarantined != isRefused:
			m.w.fail("Good Copies", "a read got the error %v, want a refusal: %t", err, isRefused)
		default:
			done()
		}
	})
}

// release gives the order that ends the shard's quarantine. The run ends when the shard is served again.
func (m *wrongMove) release() {
	order := &flotillav1.PullRequest{
		ClusterId: clusterID, Group: uint64(m.targetGroup), Shard: uint64(m.shard), Want: flotillav1.PullRequest_WANT_RELEASE,
	}
	m.w.anyUp().pull(order, func(r *flotillav1.PullResponse) {
		if r == nil || r.GetCode() != flotillav1.Code_OK {
			m.release()
			return
		}
		m.expectRead(false /* isRefused */, func() { m.isServedAgain, m.w.done = true, true })
	})
}

// key returns the key whose record is wrong.
func (m *wrongMove) key() string {
	if m.how == surplus {
		return probeKey + "+"
	}
	return probeKey
}

// storedRecord finds a key among the stored keys of a replica's shards.
func storedRecord(r replica, key string) (storedKey, record []byte) {
	it := r.state().NewIter([]byte{'k'}, []byte{'k' + 1})
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if bytes.HasSuffix(it.Key(), []byte(key)) {
			return bytes.Clone(it.Key()), bytes.Clone(it.Value())
		}
	}
	return nil, nil
}

// tamper makes a replica wrong, unless it already is or does not have the probe key yet.
func (m *wrongMove) tamper(r replica) {
	if m.w.tampered[r.Key] {
		return
	}
	storedKey, record := storedRecord(r, probeKey)
	if storedKey == nil {
		return
	}
	m.w.tampered[r.Key] = true
	index, term, membership, err := r.state().Applied()
	b := r.state().NewBatch()
	defer b.Close()
	switch m.how {
	case changed:
		b.Set(storedKey, bytes.Replace(record, []byte("right"), []byte("wrong"), 1))
	case lost:
		b.Delete(storedKey)
	case surplus:
		b.Set(append(storedKey, '+'), bytes.Replace(record, []byte("right"), []byte("wrong"), 1))
	}
	b.SetApplied(index, term, membership)
	if err := errors.Join(err, b.Commit()); err != nil {
		m.w.fail("Assertion", "cannot tamper with a record: %v", err)
	}
	r.n.states.Flush()
}

func (m *wrongMove) overwriteIfWanted() {
	if m.isOverwritten {
		m.isOverwritten = false
		m.put(m.key(), "rewritten", func() {})
	}
}

// isWrong reports whether a replica that serves the shard has the wrong record.
func (m *wrongMove) isWrong(r replica) bool {
	_, record := storedRecord(r, m.key())
	return bytes.HasSuffix(record, []byte("wrong")) || (record == nil && m.how == lost)
}

func (m *wrongMove) serves(r replica) bool {
	return slices.ContainsFunc(r.n.kv.ShardStatuses(r.Key.Group), func(s *flotillav1.ShardStatus) bool {
		return s.GetShard() == uint64(m.shard) && s.GetState() == "owned"
	})
}

// checkNotSpread fails if a replica serves the wrong record, although the test has not tampered with it.
func (m *wrongMove) checkNotSpread() {
	for _, r := range m.w.replicas() {
		if r.Key.Group == m.targetGroup && !m.w.tampered[r.Key] && m.serves(r) && m.isWrong(r) {
			m.w.fail("Good Copies", "node %d serves the wrong record in group %d", r.n.num, r.Key.Group)
		}
	}
}

// eachWrongMove runs a test for the kinds of wrong records, each of them also with a client that overwrites it.
func eachWrongMove(t *testing.T, name string, test func(m *wrongMove)) {
	seed := uint64(len(name))
	for range size.Choose(t, 1, 2) {
		for _, how := range []wrongness{changed, lost, surplus} {
			for _, isOverwritten := range []bool{false, true} {
				// The short test runs one of the combinations.
				if seed++; seed%size.Choose[uint64](t, 6, 1) != 0 {
					continue
				}
				t.Run(fmt.Sprintf("%s/%s/overwritten=%t/%d", name, how, isOverwritten, seed), func(t *testing.T) {
					test(&wrongMove{digestScenario: newDigestScenario(t, seed), how: how, isOverwritten: isOverwritten})
				})
			}
		}
	}
}

// TestAWrongRecordAtTheSourceDoesNotSpread tampers with the leader or a follower of the source: before its digest is
// computed, after the vote, or after the hand-off. The move must bring the right record.
func TestAWrongRecordAtTheSourceDoesNotSpread(t *testing.T) {
	for _, role := range []string{"leader", "follower"} {
		for _, when := range []struct {
			name string
			// entry is the entry after which the record becomes wrong, or 0 for before the move.
			entry moveEntry
		}{{"before", 0}, {"during the copy", entryChunk}, {"after the hand-off", entryHandOff}} {
			eachWrongMove(t, role+"/"+when.name, func(m *wrongMove) {
				w := m.w
				var victim raft.ReplicaKey
				isDue := when.entry == 0
				m.watch = func() {
					if !isDue || len(w.tampered) > 0 || m.sourceGroup == 0 || len(w.runningVoters(m.sourceGroup)) < 3 {
						return
					}
					r := m.follower(m.sourceGroup)
					if n := w.leader(m.sourceGroup); role == "leader" {
						status, _ := n.host.Status(m.sourceGroup)
						r = replica{n, status}
					}
					victim = r.Key
					m.tamper(r)
					if when.entry != 0 && len(w.tampered) > 0 {
						m.overwriteIfWanted()
					}
				}
				hasCopied := false
				w.onMoveEntry = func(_ *node, _ raft.GroupID, kind moveEntry) {
					isDue = isDue || kind == when.entry
					if kind == entryChunk && when.entry == 0 && !hasCopied {
						hasCopied = true
						w.after(0, func() {
							if !w.outvoted[victim] {
								w.fail("Good Copies", "the copy has begun before the wrong replica was outvoted")
							}
							m.overwriteIfWanted()
						})
					}
					if kind == entryActivate || kind == entryDeleteCopy {
						w.after(0, m.checkNotSpread)
					}
				}
				m.finish()
				if len(w.tampered) == 0 || m.reachedStep != stepDone {
					m.Fatalf("%d replicas were wrong, and the move has reached the step %v; want 1 and done", len(w.tampered), m.reachedStep)
				}
			})
		}
	}
}

// tamperWithTarget makes the chosen replicas of the target wrong once they have stored the record. That does not change
// their running digests, so Activate succeeds. A client may then overwrite the record before the verification reads it.
func (m *wrongMove) tamperWithTarget(isChosen func(replica) bool) {
	if m.targetGroup == 0 || m.reachedStep < stepExporting || m.reachedStep > stepServed {
		return
	}
	for _, r := range m.w.replicas() {
		if r.Key.Group == m.targetGroup && isChosen(r) {
			m.tamper(r)
		}
	}
	if m.reachedStep == stepServed {
		m.overwriteIfWanted()
	}
}

// TestAWrongLeaderOfTheTargetIsOutvoted checks that the source keeps its copies until that has happened.
func TestAWrongLeaderOfTheTargetIsOutvoted(t *testing.T) {
	eachWrongMove(t, "leader", func(m *wrongMove) {
		w := m.w
		m.watch = func() {
			m.tamperWithTarget(func(r replica) bool { return r.Role == raft.Leader && len(w.tampered) == 0 })
		}
		w.onMoveEntry = func(_ *node, _ raft.GroupID, kind moveEntry) {
			if kind == entryDeleteCopy && len(w.outvoted) == 0 {
				w.fail("Good Copies", "the source deletes its copies, although the target's leader is wrong")
			}
		}
		m.finish()
		if len(w.tampered) == 0 || m.reachedStep != stepDone {
			m.Fatalf("%d replicas were wrong, and the move has reached the step %v; want 1 and done", len(w.tampered), m.reachedStep)
		}
	})
}

// TestTheLastGoodCopiesAreKept makes all replicas of the target wrong in the same way. The move must wait for an operator,
// and the log must name the key unless a client has overwritten it. The shard must be refused until the operator's order,
// also by the next leader.
func TestTheLastGoodCopiesAreKept(t *testing.T) {
	eachWrongMove(t, "all", func(m *wrongMove) {
		w := m.w
		var logs []string
		w.options.Logs = true
		w.options.Timeline = func(line string) {
			if strings.Contains(line, "differs=") {
				logs = append(logs, line)
			}
		}
		w.trace.printLine = w.options.Timeline
		w.profile.opEvery = 200 * time.Millisecond
		want := m.key()
		if m.isOverwritten {
			want = "differs="
		}
		isFound := false
		m.watch = func() {
			m.tamperWithTarget(func(replica) bool { return true })
			n := w.leader(m.targetGroup)
			if m.reachedStep == stepServed && n != nil && !isFound && len(shardkv.Migration{Server: n.kv}.QuarantinedShards()) > 0 {
				isFound = true
				w.after(2*time.Second, func() {
					n.crash()
					n.restartIfDown()
					m.expectRead(true /* isRefused */, m.release)
				})
			}
		}
		w.onMoveEntry = func(_ *node, _ raft.GroupID, kind moveEntry) {
			if kind == entryDeleteCopy {
				w.fail("Good Copies", "the source deletes the last good copies")
			}
		}
		m.finish()
		if !m.isServedAgain {
			m.Error("the shard was not put in quarantine, or was not served again")
		}
		if n := len(logs); n == 0 || !strings.Contains(logs[n-1], want) {
			m.Errorf("the log has %q, want %q in its last line", logs, want)
		}
	})
}
