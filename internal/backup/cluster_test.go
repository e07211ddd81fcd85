package backup

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// mapOnly is a cluster that serves only its shard map.
type mapOnly shardmap.Map

func (m *mapOnly) Map(context.Context) (*shardmap.Map, error)    { return (*shardmap.Map)(m), nil }
func (m *mapOnly) Conn(string) (grpc.ClientConnInterface, error) { return nil, nil }

func twoNodes() *mapOnly {
	return &mapOnly{
		Groups: []shardmap.Group{{ID: 2, Members: []shardmap.Member{{Node: 1}, {Node: 2}}}},
		Nodes:  []shardmap.Node{{ID: 1, Name: "n1"}, {ID: 2, Name: "n2"}},
	}
}

// TestAStartingReplicaIsAskedAgain checks that "not ready" is retried. A starting replica returns the same error as one
// of an old release, so the error is final only if all replicas keep returning it.
func TestAStartingReplicaIsAskedAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := replicas{cluster: twoNodes(), id: 2}
		readyAt := time.Now().Add(time.Second)
		notReady := status.Error(codes.FailedPrecondition, "not ready")
		if err := r.tryEach(t.Context(), func(flotillav1.BackupClient) error {
			if time.Now().Before(readyAt) {
				return notReady
			}
			return nil
		}); err != nil {
			t.Errorf("tryEach returned %v, although a replica was ready after a second", err)
		}
		began := time.Now()
		err := r.tryEach(t.Context(), func(flotillav1.BackupClient) error { return notReady })
		if took := time.Since(began); err == nil || !strings.Contains(err.Error(), "not ready") || took > 2*CallTimeout {
			t.Errorf("no replica is ever ready: tryEach returned %v after %v, want that error within two call timeouts", err, took)
		}
	})
}

// TestSlowCallsAreNotRepeatedForever checks that retries end even if each attempt runs for a minute before it fails.
func TestSlowCallsAreNotRepeatedForever(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := replicas{cluster: twoNodes(), id: 2}
		began := time.Now()
		err := r.tryEach(t.Context(), func(flotillav1.BackupClient) error {
			if time.Since(began) > time.Hour {
				return nil
			}
			time.Sleep(time.Minute)
			return status.Error(codes.Unavailable, "the stream was cut")
		})
		if err == nil || !strings.Contains(err.Error(), "the stream was cut") {
			t.Errorf("tryEach returned %v after %v, want the error of the stream", err, time.Since(began))
		}
	})
}
