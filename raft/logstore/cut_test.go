package logstore

import (
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// afterPowerCut returns a copy of the disk as it would be after a power failure, with only the synced data.
func afterPowerCut(fs *vfs.MemFS) *vfs.MemFS {
	return fs.CrashClone(vfs.CrashCloneCfg{RNG: rand.New(rand.NewPCG(1, 1))})
}

// editFile changes a file's content.
func editFile(t *testing.T, fs vfs.FS, name string, change func([]byte) []byte) {
	t.Helper()
	f, err := fs.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	f, err = fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write(change(slices.Clone(data)))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

// activeSegmentPath returns the path of the segment that is being written.
func activeSegmentPath(t *testing.T, fs vfs.FS) string {
	t.Helper()
	files, err := openSegments(fs, "log/segments", 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	defer files.close()
	if len(files.used) == 0 {
		t.Fatal("no file is in use")
	}
	return files.active().name
}

// diskWithEntries returns a store's disk after a power failure. The store has two replicas, each with 20 entries in 20 terms.
// The evidence file, which says how far the log was synced, is up to date only if evidenceCurrent is true.
func diskWithEntries(t *testing.T, evidenceCurrent bool) *vfs.MemFS {
	t.Helper()
	fs := vfs.NewCrashableMem()
	o := testOptions(t, fs)
	o.EvidenceEvery = time.Hour
	if evidenceCurrent {
		o.EvidenceEvery = time.Millisecond
	}
	s := mustOpen(t, o)
	if err := s.SetIdentity(Identity{Node: 7}); err != nil {
		t.Fatal(err)
	}
	mustCreate(t, s, replicaKey(2, 3), replicaKey(3, 4))
	for i := raft.Index(1); i <= 20; i++ {
		for _, id := range []raft.ReplicaKey{replicaKey(2, 3), replicaKey(3, 4)} {
			w := raft.Write{Entries: []raft.Entry{{Index: i, Term: raft.Term(i), Data: make([]byte, 100)}}}
			if i%4 == 0 {
				w.HardState = &raft.HardState{Term: raft.Term(i), Vote: 9}
			}
			mustAppend(t, s, id, w)
		}
	}
	if evidenceCurrent {
		s.evidence.mu.Lock()
		latest := s.evidence.latest
		s.evidence.mu.Unlock()
		wait.For(t, "the evidence is written", func() bool {
			e, _, _, err := readEvidence(fs, "log/evidence")
			return err == nil && e == latest
		})
	}
	clone := afterPowerCut(fs)
	mustClose(t, s)
	return clone
}

// cutTail removes the last quarter of the records, as if the disk had never written them.
func cutTail(data []byte) []byte {
	end := len(data)
	for end > 0 && data[end-1] == 0 {
		end--
	}
	return data[:end*3/4]
}

func flipByteNearEnd(data []byte) []byte {
	end := len(data)
	for end > 0 && data[end-1] == 0 {
		end--
	}
	data[end-10] ^= 0xff
	return data
}

func TestUncutLogIsNotSuspect(t *testing.T) {
	s := mustOpen(t, testOptions(t, diskWithEntries(t, true /* evidenceCurrent */)))
	defer mustClose(t, s)
	if s.Cut() {
		t.Error("the log counts as cut")
	}
	if state, err := s.Load(replicaKey(2, 3)); err != nil || state.Suspect || state.Last != 20 {
		t.Errorf("Load returned %+v and error %v, want 20 entries that are not suspect", state, err)
	}
}

func TestCutLogIsNoticed(t *testing.T) {
	for name, c := range map[string]struct {
		// evidenceCurrent is true if the evidence file is up to date. Otherwise the votes file must reveal the loss.
		evidenceCurrent bool
		damage          func([]byte) []byte
	}{
		"truncated, evidence": {evidenceCurrent: true, damage: cutTail},
		"flipped, evidence":   {evidenceCurrent: true, damage: flipByteNearEnd},
		"truncated, votes":    {evidenceCurrent: false, damage: cutTail},
		"flipped, votes":      {evidenceCurrent: false, damage: flipByteNearEnd},
	} {
		t.Run(name, func(t *testing.T) {
			fs := diskWithEntries(t, c.evidenceCurrent)
			editFile(t, fs, activeSegmentPath(t, fs), c.damage)
			o := testOptions(t, fs)
			s := mustOpen(t, o)
			check := func(wantCut bool) {
				t.Helper()
				if s.Cut() != wantCut {
					t.Errorf("Cut() = %v, want %v", s.Cut(), wantCut)
				}
				for _, id := range []raft.ReplicaKey{replicaKey(2, 3), replicaKey(3, 4)} {
					state, err := s.Load(id)
					if err != nil {
						t.Fatal(err)
					}
					if !state.Suspect {
						t.Errorf("%v is not suspect", id)
					}
					if state.HardState != (raft.HardState{Term: 20, Vote: 9}) {
						t.Errorf("%v has %+v: term and vote were not restored from the votes file", id, state.HardState)
					}
				}
			}
			check(true /* wantCut */)
			// Replicas stay suspect after a restart, although that Open finds no
			// new cut.
			mustClose(t, s)
			s = mustOpen(t, o)
			check(false /* wantCut */)
			if err := s.ClearSuspect(replicaKey(2, 3)); err != nil {
				t.Fatal(err)
			}
			mustClose(t, s)
			s = mustOpen(t, o)
			defer mustClose(t, s)
			cleared, _ := s.Load(replicaKey(2, 3))
			uncleared, _ := s.Load(replicaKey(3, 4))
			if cleared.Suspect || !uncleared.Suspect {
				t.Errorf("suspect is %v for the cleared replica and %v for the other, want false and true", cleared.Suspect, uncleared.Suspect)
			}
		})
	}
}

func TestOldCopyOfTheLogIsNoticed(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := testOptions(t, fs)
	s := mustOpen(t, o)
	if err := s.SetIdentity(Identity{Node: 7}); err != nil {
		t.Fatal(err)
	}
	id := replicaKey(2, 3)
	mustCreate(t, s, id)
	mustAppend(t, s, id, raft.Write{Entries: entriesOf(1, 5, 1)})
	oldDisk := afterPowerCut(fs)
	mustAppend(t, s, id, raft.Write{Entries: entriesOf(6, 9, 1)})
	if err := s.Remove(id); err != nil {
		t.Fatal(err)
	}
	mustCreate(t, s, replicaKey(2, 4), replicaKey(5, 1))
	mustClose(t, s)
	// An operator restores the log but not the side files.
	if err := fs.RemoveAll("log/segments"); err != nil {
		t.Fatal(err)
	}
	if _, err := vfs.Clone(oldDisk, fs, "log/segments", "log/segments"); err != nil {
		t.Fatal(err)
	}
	s = mustOpen(t, o)
	defer mustClose(t, s)
	if !s.Cut() {
		t.Error("an old copy of the log was not noticed")
	}
	records := s.Replicas()
	if len(records) != 2 || records[0].ID != replicaKey(2, 4) || records[1].ID != replicaKey(5, 1) || !records[0].Suspect || !records[1].Suspect {
		t.Errorf("replicas are %+v, want the two new ones as suspect, without the removed one", records)
	}
	if err := s.Create(replicaKey(5, 1), raft.Membership{}); err != nil {
		t.Error(err)
	}
	if err := s.Create(replicaKey(2, 3), raft.Membership{}); !errors.Is(err, ErrOldReplica) {
		t.Errorf("the removed replica's id can be used again: %v", err)
	}
}

func TestLostLogIsRefused(t *testing.T) {
	fs := diskWithEntries(t, true /* evidenceCurrent */)
	if err := fs.RemoveAll("log/segments"); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(testOptions(t, fs)); !errors.Is(err, ErrLogLost) {
		t.Errorf("Open without segments returned %v, want ErrLogLost", err)
	}
}

func TestCutLogWithDamagedVotesLosesTheReplicas(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"header":  func(data []byte) []byte { data[5] ^= 1; return data },
		"middle":  func(data []byte) []byte { data[len(data)/2] ^= 1; return data },
		"tail":    func(data []byte) []byte { data[len(data)-1] ^= 1; return data },
		"torn":    func(data []byte) []byte { return data[:len(data)-3] },
		"shorter": func(data []byte) []byte { return data[:len(data)-voteRecordHeaderBytes-voteRecordBytes-16] },
		"empty":   func([]byte) []byte { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			fs := diskWithEntries(t, true /* evidenceCurrent */)
			editFile(t, fs, "log/votes", damage)
			withIntactLog := afterPowerCut(fs)
			editFile(t, fs, activeSegmentPath(t, fs), cutTail)
			o := testOptions(t, fs)
			s := mustOpen(t, o)
			if !s.Cut() {
				t.Error("the loss of the log's end was not noticed")
			}
			checkLost(t, s)
			// The store must remember permanently that the votes are lost. It must do so if the votes file loses the
			// record of that fact, and also if a second truncation removes that record from the log.
			beforeSecondCut := afterPowerCut(fs)
			mustClose(t, s)
			editFile(t, fs, "log/votes", func([]byte) []byte { return nil })
			s = mustOpen(t, o)
			if s.Cut() {
				t.Error("the log is reported as cut again after a clean restart")
			}
			checkLost(t, s)
			mustClose(t, s)
			editFile(t, beforeSecondCut, activeSegmentPath(t, beforeSecondCut), cutTail)
			s = mustOpen(t, testOptions(t, beforeSecondCut))
			if !s.Cut() {
				t.Error("the second cut was not noticed")
			}
			checkLost(t, s)
			mustClose(t, s)
			// If the log is intact, the votes file is written again.
			s = mustOpen(t, testOptions(t, withIntactLog))
			if state, err := s.Load(replicaKey(2, 3)); err != nil || s.Cut() || s.Lost() || state.Suspect || state.HardState.Term != 20 {
				t.Errorf("with an intact log: cut %v, lost %v, state %+v, error %v; want an unharmed replica in term 20", s.Cut(), s.Lost(), state, err)
			}
			mustClose(t, s)
			if votes, damage, err := readVotes(withIntactLog, "log/votes"); err != nil || damage != nil || len(votes.replicas) != 2 || votes.lost {
				t.Errorf("the rewritten votes file has %+v, damage %v, error %v; want two replicas and no damage", votes, damage, err)
			}
		})
	}
}

// checkLost checks that the node still has its identity and lists its replicas, but can neither load nor create a
// replica.
func checkLost(t *testing.T, s *Store) {
	t.Helper()
	if identity, ok := s.Identity(); !s.Lost() || !ok || identity.Node != 7 {
		t.Errorf("Lost() = %v, the identity is %+v (found: %v); want lost votes and node 7", s.Lost(), identity, ok)
	}
	records := s.Replicas()
	if len(records) != 2 || !records[0].Lost || !records[1].Lost {
		t.Errorf("replicas are %+v, want two that are marked as lost", records)
	}
	for _, id := range []raft.ReplicaKey{replicaKey(2, 3), replicaKey(3, 4)} {
		if _, err := s.Load(id); !errors.Is(err, ErrVotesLost) {
			t.Errorf("Load(%v) returned %v, want ErrVotesLost", id, err)
		}
	}
	for _, id := range []raft.ReplicaKey{replicaKey(2, 9), replicaKey(5, 1)} {
		if err := s.Create(id, raft.Membership{}); !errors.Is(err, ErrVotesLost) {
			t.Errorf("Create(%v) returned %v, want ErrVotesLost", id, err)
		}
	}
}

func TestLostEvidenceMakesReplicasSuspect(t *testing.T) {
	for _, damage := range []func([]byte) []byte{
		func([]byte) []byte { return nil },
		func(data []byte) []byte { clear(data); return data },
	} {
		fs := diskWithEntries(t, true /* evidenceCurrent */)
		editFile(t, fs, "log/evidence", damage)
		s := mustOpen(t, testOptions(t, fs))
		if state, err := s.Load(replicaKey(2, 3)); err != nil || !s.Cut() || !state.Suspect || state.Last != 20 {
			t.Errorf("without an evidence file: cut %v, state %+v, error %v; want a cut log and a suspect replica with 20 entries", s.Cut(), state, err)
		}
		mustClose(t, s)
	}
}

func TestTornEvidenceLeavesTheOlderSlot(t *testing.T) {
	fs := vfs.NewMem()
	f, err := writeEvidence(fs, "evidence", 0, evidence{seq: 1, votes: 1})
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(2); i <= 3; i++ {
		if err := f.write(evidence{seq: i, votes: i}); err != nil {
			t.Fatal(err)
		}
	}
	if e, _, found, err := readEvidence(fs, "evidence"); err != nil || !found || e.seq != 3 {
		t.Fatalf("evidence is %+v (found: %v, error: %v), want frame 3", e, found, err)
	}
	editFile(t, fs, "evidence", func(data []byte) []byte {
		data[(f.counter%2)*evidenceSlotBytes+20] ^= 1
		return data
	})
	if e, _, found, err := readEvidence(fs, "evidence"); err != nil || !found || e.seq != 2 {
		t.Fatalf("evidence is %+v (found: %v, error: %v); want the content of the older slot", e, found, err)
	}
}

func TestVotesFileIsWrittenAnewWhenItHasGrown(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := testOptions(t, fs)
	s := mustOpen(t, o)
	mustCreate(t, s, replicaKey(2, 1))
	hardState := encodeHardState(raft.HardState{Term: 1})
	var records []voteRecord
	for range 1000 {
		records = append(records, voteRecord{kind: voteHardState, id: replicaKey(2, 1), payload: hardState})
	}
	number := s.votes.state.number
	for range 40 {
		if err := s.votes.append(records); err != nil {
			t.Fatal(err)
		}
		number += 1000
		if s.votes.size > 2*votesGrowthBytes {
			t.Fatalf("the votes file has %d bytes, so it was not rewritten", s.votes.size)
		}
	}
	state, damage, err := readVotes(afterPowerCut(fs), "log/votes")
	if err != nil || damage != nil || state.number < number || len(state.replicas) != 1 {
		t.Fatalf("after a power failure the votes file has %+v, damage %v, error %v; want all records and one replica", state, damage, err)
	}
	mustClose(t, s)
}

func TestEvidenceIsNeverAheadOfTheSync(t *testing.T) {
	g := &syncGate{opened: make(chan struct{})}
	mem := vfs.NewCrashableMem()
	o := testOptions(t, errorfs.Wrap(mem, g))
	o.EvidenceEvery = time.Millisecond
	s := mustOpen(t, o)
	if err := s.SetIdentity(Identity{Node: 7}); err != nil {
		t.Fatal(err)
	}
	id := replicaKey(2, 3)
	mustCreate(t, s, id)
	g.armed.Store(true)
	done := make(chan error, 1)
	s.Append([]Write{{ID: id, Write: raft.Write{HardState: &raft.HardState{Term: 5}, Entries: entriesOf(1, 5, 1)}}}, func(err error) { done <- err })
	wait.For(t, "a sync has begun", func() bool { return g.syncs.Load() > 0 })
	// Wait for several of the intervals at which the evidence file is written.
	select {
	case err := <-done:
		t.Fatalf("Append completed before the sync: %v", err)
	case <-time.After(20 * time.Millisecond):
	}
	crashedDisk := afterPowerCut(mem)
	close(g.opened)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	mustClose(t, s)
	s = mustOpen(t, testOptions(t, crashedDisk))
	defer mustClose(t, s)
	if s.Cut() {
		t.Error("the evidence or votes file recorded a frame that was not yet durable")
	}
	if state, err := s.Load(id); err != nil || state.Last != 0 || state.HardState.Term != 0 {
		t.Errorf("Load returned %+v and error %v, want an empty log: the test proves nothing if the blocked write has survived", state, err)
	}
}
