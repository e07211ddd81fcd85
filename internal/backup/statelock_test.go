package backup

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// slowStateTime exceeds the time that a stream may take without the backup lock.
const slowStateTime = 32 * time.Minute

// slowGroup is a cluster with one data group, whose state takes slowStateTime.
type slowGroup struct {
	*mapOnly
	// applied is the group's index. Its log has no entries, so an archive must copy the state again if it rises.
	applied atomic.Uint64
	// states counts the copies of the state that have begun.
	states atomic.Int32
}

func (g *slowGroup) Conn(string) (grpc.ClientConnInterface, error) { return g, nil }

func (g *slowGroup) Invoke(ctx context.Context, _ string, q, response any, _ ...grpc.CallOption) error {
	switch r := response.(type) {
	case *flotillav1.ReadLogResponse:
		r.Applied, r.HasShards = g.applied.Load(), true
		r.Gone = q.(*flotillav1.ReadLogRequest).After < r.Applied
		return tick.Sleep(ctx, 2*time.Second) // Fewer polls make the test faster.
	case *flotillav1.MarkResponse:
		r.Index, r.Moment = g.applied.Load(), time.Now().UnixMilli()
	}
	return nil
}

func (g *slowGroup) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	g.states.Add(1)
	return &slowState{ctx: ctx, index: g.applied.Load()}, nil
}

// slowState is the stream of a state with one piece.
type slowState struct {
	grpc.ClientStream
	ctx    context.Context
	index  uint64
	isSent bool
}

func (*slowState) SendMsg(any) error { return nil }
func (*slowState) CloseSend() error  { return nil }

func (s *slowState) RecvMsg(m any) error {
	if s.isSent {
		return io.EOF
	}
	s.isSent = true
	piece := m.(*flotillav1.StatePiece)
	piece.Mark, piece.Data = &flotillav1.StateMark{Index: s.index}, []byte("state")
	return tick.Sleep(s.ctx, slowStateTime)
}

func TestAnArchiveTakesTheLockToCopyAGroupAgain(t *testing.T) {
	copyAGroupAgain(t, 0 /* backupTime */, 1 /* wantStates */)
}

// copyAGroupAgain makes the group lose its log after the archive's first record. At the same time a backup takes the lock
// for backupTime. wantStates is how many attempts the copy of the state should need.
func copyAGroupAgain(t *testing.T, backupTime time.Duration, wantStates int32) {
	bubble.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		open := func() *repository.Repository {
			repo, err := repository.Create(t.Context(), dir, repository.Options{})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { repo.Close() })
			return repo
		}
		repo, other := open(), open()
		group := &slowGroup{mapOnly: twoNodes()}
		group.ClusterID, group.Groups = "c", append(emptyCluster().Groups, group.Groups...)
		group.applied.Store(1)
		if err := Save(t.Context(), repo, &Record{ClusterID: "c", Cut: 1000, Archived: true, Groups: []Group{{ID: 2, Last: 1}}}); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithTimeout(t.Context(), 3*slowStateTime)
		defer stop()
		a := Archive{Cluster: group, Repository: repo, Interval: 10 * time.Second, OnStall: func(error, time.Duration) {}}
		a.Save = func(_ context.Context, r *Record) error {
			if r.HasState() && !repo.Holds("backup") {
				t.Errorf("the state is saved without the lock")
			}
			return nil
		}
		a.AfterSave = func(_ context.Context, r *Record) error {
			unlock, err := other.Lock(t.Context())
			if err != nil {
				t.Fatalf("the archive keeps the lock after its record: %v", err)
			}
			if r.HasState() {
				unlock()
				stop()
				return nil
			}
			if backupTime == 0 {
				unlock()
			} else {
				time.AfterFunc(backupTime, unlock)
			}
			group.applied.Add(1)
			return nil
		}
		if err := a.Run(ctx); !errors.Is(err, context.Canceled) || group.states.Load() != wantStates {
			t.Errorf("the archive ended with %v after %d copies, want a record after %d", err, group.states.Load(), wantStates)
		}
	})
}
