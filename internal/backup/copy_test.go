package backup

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestRetentionMatchesMultiraft checks that removedGroupRetention matches the constant in multiraft, which this
// package must not import.
func TestRetentionMatchesMultiraft(t *testing.T) {
	if removedGroupRetention != multiraft.FollowedFor || logPauseMax >= removedGroupRetention {
		t.Errorf("nodes keep removed groups for %v, but this package assumes %v; both must exceed the longest pause between polls, %v", multiraft.FollowedFor, removedGroupRetention, logPauseMax)
	}
}

// TestFollowAfterARecovery recovers a group from a replica whose log is shorter than the copy. The copy must start over
// rather than mix old and new entries. It need not start over if the lost entries all follow the last mark.
func TestFollowAfterARecovery(t *testing.T) {
	repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for _, sealed := range []bool{false, true} {
		c := newCopier(twoNodes(), "", 2, repo)
		// The copy has reached index 2000, but the recovered group has marked the cut at index 1520.
		c.setLogStart(2000, true /* hasState */)
		c.seal(1520)
		c.progress.sealed = sealed
		if err := c.follow(canceled, 2000, 5 /* term */); err == nil || errors.Is(err, errLogGone) == sealed {
			t.Errorf("with sealed=%v the copy ended with %v, want errLogGone only if the log is not sealed", sealed, err)
		}
	}
}

// vanishingGroup is a cluster whose only group responds once and is then removed.
type vanishingGroup struct {
	// recordingNode provides NewStream.
	recordingNode
	response *flotillav1.ReadLogResponse
}

func (l *vanishingGroup) Map(context.Context) (*shardmap.Map, error) {
	if l.response == nil {
		return new(shardmap.Map), nil
	}
	return (*shardmap.Map)(twoNodes()), nil
}

func (l *vanishingGroup) Conn(string) (grpc.ClientConnInterface, error) { return l, nil }

func (l *vanishingGroup) Invoke(_ context.Context, _ string, _, response any, _ ...grpc.CallOption) error {
	if l.response == nil {
		return errors.New("no such replica")
	}
	proto.Merge(response.(proto.Message), l.response)
	l.response = nil
	return nil
}

// TestALogEndsOnlyWithoutShards covers an archive whose last response for a group came from a partitioned replica. The
// copy then lacks the entries that gave the group's shards away, so it must not count as ended.
func TestALogEndsOnlyWithoutShards(t *testing.T) {
	repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	bubble.Test(t, func(t *testing.T) {
		for _, hasShards := range []bool{false, true} {
			c := newCopier(&vanishingGroup{response: &flotillav1.ReadLogResponse{Applied: 7, HasShards: hasShards}}, "", 2, repo)
			c.isArchive, c.resumePoints = true, []logEnd{{index: 7, term: 1}}
			if err := c.run(t.Context()); err != nil || c.status().ended == hasShards ||
				c.status().removed != hasShards {
				t.Errorf("with hasShards=%v the copy has the status %+v and the error %v, want removed with shards and ended without", hasShards, c.status(), err)
			}
		}
	})
}

func TestARecordWithTooManyShards(t *testing.T) {
	repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	if err := Save(t.Context(), repo, &Record{Version: recordVersion, Shards: 1 << 30}); err != nil {
		t.Fatal(err)
	}
	if _, err := LoadRecords(t.Context(), repo); !errors.Is(err, repository.ErrDamaged) {
		t.Errorf("LoadRecords returned %v, want ErrDamaged", err)
	}
}
