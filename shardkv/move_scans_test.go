package shardkv

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// withPacer gives each server a pacer.
func withPacer(o *Options) {
	o.Pacer = pace.New()
	o.OtherNodes = func(raft.GroupID) []raft.NodeID { return nil }
}

// fillShard adds enough to shard 0 that a scan pauses several times.
func (m *votedMove) fillShard() {
	for i := range 8 {
		m.source.wantCode(m.source.do(newRequest(wirePut(taggedKey(fmt.Sprint(i)), strings.Repeat("v", 256<<10)))), flotillav1.Code_OK)
	}
}

// beginExport makes the source begin its scan, and returns a request for its ballot.
func (m *votedMove) beginExport() *flotillav1.PullRequest {
	res, _ := m.source.host.commit(machine.EncodeCommand(&machine.MoveEntry{Kind: machine.MoveBeginExport, ID: 1, Generation: 1}))
	return &flotillav1.PullRequest{
		ClusterId: "cluster", Group: uint64(m.source.id), Migration: 1, Want: flotillav1.PullRequest_WANT_BALLOT, Index: uint64(res.Index),
	}
}

// hasPaused reports whether any time passes during an action, while the server has clients.
func (b *testServer) hasPaused(action func()) bool {
	time.Sleep(time.Second) // The budget covers all earlier work.
	b.server.options.Pacer.NoteRequest()
	began := time.Now()
	action()
	return time.Since(began) > 0
}

func TestAVoterHurriesForTheCatchUpAndForRoom(t *testing.T) {
	for _, test := range []struct{ isUrgent, lacksDiskSpace, wantPause bool }{{wantPause: true}, {isUrgent: true}, {lacksDiskSpace: true}} {
		serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
			m.fillShard()
			unblock := m.source.blockScans(scansMax)
			defer unblock()
			q := m.beginExport()
			q.Urgent = test.isUrgent
			hasPaused := m.source.hasPaused(func() {
				go func() {
					synctest.Wait() // The request must arrive before the scan begins.
					unblock()
				}()
				if b := m.ballotOf(1, q).GetBallot(); b.GetKind() != flotillav1.Ballot_KIND_DIGEST {
					t.Errorf("%+v: the ballot is %v", test, b)
				}
			})
			if hasPaused != test.wantPause {
				t.Errorf("%+v: the scan has paused: %t", test, hasPaused)
			}
		}, withPacer, func(o *Options) { o.LacksDiskSpace = func() bool { return test.lacksDiskSpace } })
	}
}

func TestAnUrgentDigestNeedsNoPlace(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		defer m.source.blockScans(scansMax)()
		q := m.beginExport()
		for _, q.Urgent = range []bool{false, true} {
			m.ballotOf(1, q)
			time.Sleep(2 * urgencyInterval)
			if b := m.ballotOf(1, q).GetBallot(); (b.GetKind() == flotillav1.Ballot_KIND_DIGEST) != q.Urgent {
				t.Errorf("the request is urgent: %t; the ballot is %v", q.Urgent, b)
			}
		}
	})
}

// TestOnlyTheVoteOfTheCatchUpIsUrgent restarts the source's leader after the first copy, so that the catch-up needs a vote.
func TestOnlyTheVoteOfTheCatchUpIsUrgent(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.start(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
			if q.Want == flotillav1.PullRequest_WANT_SCAN && r.Done {
				m.source.host.withLock(func() { m.source.host.replica.restart(m) })
			}
		})
		m.waitDone()
		if votes, urgent := m.votes.Load(), m.urgentVotes.Load(); urgent == 0 || votes-urgent != 2 {
			t.Errorf("%d of %d votes were urgent, want all but the first and the last", urgent, votes)
		}
	})
}

func TestAVoterWhoseScanHangsAbstains(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		unblock := m.source.blockScans(scansMax)
		defer unblock()
		q := m.beginExport()
		want := func(kind flotillav1.Ballot_Kind) {
			t.Helper()
			if got := m.ballotOf(1, q).GetBallot().GetKind(); got != kind {
				t.Errorf("the ballot is %v, want %v", got, kind)
			}
		}
		want(flotillav1.Ballot_KIND_PENDING)
		time.Sleep(moves.ScanIdleMax)
		want(flotillav1.Ballot_KIND_UNSPECIFIED)
		want(flotillav1.Ballot_KIND_UNSPECIFIED)
		unblock()
		want(flotillav1.Ballot_KIND_DIGEST)
		m.logMu.Lock()
		defer m.logMu.Unlock()
		if count := strings.Count(m.log.String(), "makes no progress"); count != 1 {
			t.Errorf("the log has %d warnings, want 1", count)
		}
	})
}

// TestASlowScanIsNotStalled lets the scan take half of ScanIdleMax for each record.
func TestASlowScanIsNotStalled(t *testing.T) {
	slowDown := func() bool {
		time.Sleep(moves.ScanIdleMax / 2)
		return false
	}
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.fillShard()
		pacer := m.source.server.options.Pacer
		began, q := time.Now(), m.beginExport()
		for kind := flotillav1.Ballot_KIND_PENDING; kind != flotillav1.Ballot_KIND_DIGEST; {
			pacer.NoteRequest()
			_ = pacer.Spend(m.Context(), pace.NotACopy, pace.Cost(8*pace.Floor)) // Other work makes the scan wait.
			if kind = m.ballotOf(1, q).GetBallot().GetKind(); kind == flotillav1.Ballot_KIND_UNSPECIFIED {
				t.Fatalf("the voter abstains after %v", time.Since(began))
			}
		}
		if took := time.Since(began); took < 2*moves.ScanIdleMax {
			t.Errorf("the scan took only %v", took)
		}
	}, withPacer, func(o *Options) {
		o.Pacer.NoteRequest()
		o.LacksDiskSpace = slowDown
	})
}

func TestAMoveReportsALeaderWhoseScanHangs(t *testing.T) {
	for _, isAtSource := range []bool{true, false} {
		serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
			blocked := m.target
			if isAtSource {
				blocked = m.source
			}
			unblock := blocked.blockScans(scansMax)
			defer unblock()
			m.start(nil)
			isStalled := func() bool {
				r := m.target.server.MoveReports(m.target.id)
				return len(r) == 1 && !r[0].Comparing && strings.Contains(r[0].WaitingFor, "its scan makes no progress")
			}
			if time.Sleep(moves.ScanIdleMax / 2); isStalled() {
				t.Error("the move is reported too early")
			}
			m.waitUntil("the move says what it waits for", isStalled)
			unblock()
			m.waitDone()
		})
	}
}

// storeCopies is the Copies of a single replica.
type storeCopies struct {
	Copies
	replica *statestore.Replica
}

func (c storeCopies) Snapshot(raft.GroupID) (*statestore.Snapshot, error) {
	return c.replica.Snapshot()
}

// discardedState is the stream of a backup that keeps nothing.
type discardedState struct{ grpc.ServerStream }

func (discardedState) Context() context.Context          { return context.Background() }
func (discardedState) Send(*flotillav1.StatePiece) error { return nil }

func TestABackupHurriesIfTheDiskLacksRoom(t *testing.T) {
	var lacksDiskSpace atomic.Bool
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.fillShard()
		copies := storeCopies{replica: m.source.host.replica.replica}
		service := &backups{server: m.source.server, copies: func() Copies { return copies }, snapshotSlots: make(chan struct{}, 1)}
		for _, isShort := range []bool{false, true} {
			lacksDiskSpace.Store(isShort)
			hasPaused := m.source.hasPaused(func() {
				if err := service.ReadState(&flotillav1.ReadStateRequest{ClusterId: "cluster", Group: uint64(m.source.id)}, discardedState{}); err != nil {
					t.Error(err)
				}
			})
			if hasPaused == isShort {
				t.Errorf("the disk lacks room: %t; the backup has paused: %t", isShort, hasPaused)
			}
		}
	}, withPacer, func(o *Options) { o.LacksDiskSpace = lacksDiskSpace.Load })
}

func TestAVerificationHurriesIfTheDiskLacksRoom(t *testing.T) {
	for _, lacksDiskSpace := range []bool{false, true} {
		serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
			m.fillShard()
			unblock := m.target.blockScans(scansMax)
			defer unblock()
			m.start(nil)
			m.waitUntil("the target serves the shard", func() bool { return m.target.shard(0).State == machine.ShardOwned })
			hasPaused := m.target.hasPaused(func() {
				unblock()
				m.target.server.digests.running.Wait()
			})
			if hasPaused == lacksDiskSpace {
				t.Errorf("the disk lacks room: %t; the verification has paused: %t", lacksDiskSpace, hasPaused)
			}
			m.waitDone()
		}, withPacer, func(o *Options) { o.LacksDiskSpace = func() bool { return lacksDiskSpace } })
	}
}
