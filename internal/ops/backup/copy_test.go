package backup

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestNodesWaitForCopies: packages of backups do not import those of nodes.
func TestNodesWaitForCopies(t *testing.T) {
	if keptFor != multiraft.FollowedFor || logPauseMax >= keptFor {
		t.Errorf("nodes keep removed groups for %v, not %v, and are asked after %v", multiraft.FollowedFor, keptFor, logPauseMax)
	}
}

// TestFollowAfterARecovery: a group was recovered from a replica that has less than was copied. The copy must begin anew, and must not take old
// entries for new ones. A log that was copied beyond the last mark is no reason.
func TestFollowAfterARecovery(t *testing.T) {
	to, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	ended, end := context.WithCancel(t.Context())
	end()
	for _, sealed := range []bool{false, true} {
		c := newCopier(twoNodes(), "", 2, to)
		c.setLogStart(2000, true)
		c.seal(1520)
		c.state.sealed = sealed
		if err := c.follow(ended, 2000, 5); err == nil || errors.Is(err, errLogGone) == sealed {
			t.Errorf("the last mark is copied: %v; the copy ended with %v", sealed, err)
		}
	}
}

// lastWords is a cluster whose group answers once, and has been removed when it is asked again.
type lastWords struct {
	mixedNode // for NewStream
	answer    *flotillav1.ReadLogResponse
}

func (l *lastWords) Map(context.Context) (*shardmap.Map, error) {
	if l.answer == nil {
		return new(shardmap.Map), nil
	}
	return (*shardmap.Map)(twoNodes()), nil
}

func (l *lastWords) Conn(string) (grpc.ClientConnInterface, error) { return l, nil }

func (l *lastWords) Invoke(_ context.Context, _ string, _, answer any, _ ...grpc.CallOption) error {
	if l.answer == nil {
		return errors.New("no such replica")
	}
	proto.Merge(answer.(proto.Message), l.answer)
	l.answer = nil
	return nil
}

// TestALogEndsOnlyWithoutShards: the archive has last heard of a group from a replica that was cut off. It lacks the
// entries with which the group gave its shards away, so it must not list the time of these.
func TestALogEndsOnlyWithoutShards(t *testing.T) {
	to, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	bubble.Test(t, func(t *testing.T) {
		for _, hasShards := range []bool{false, true} {
			c := newCopier(&lastWords{answer: &flotillav1.ReadLogResponse{Applied: 7, HasShards: hasShards}}, "", 2, to)
			c.archive, c.resume = true, []logEnd{{7, 1}}
			if err := c.run(t.Context()); err != nil || c.status().ended == hasShards ||
				c.status().removed != hasShards {
				t.Errorf("with shards: %v; the copy is %+v, %v", hasShards, c.status(), err)
			}
		}
	})
}

func TestARecordWithTooManyShards(t *testing.T) {
	to, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	if err := Save(t.Context(), to, &Record{Version: recordVersion, Shards: 1 << 30}); err != nil {
		t.Fatal(err)
	}
	if _, err := Records(t.Context(), to); !errors.Is(err, repository.ErrDamaged) {
		t.Errorf("the error is %v", err)
	}
}
