package backup

import (
	"context"
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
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
		c.begins(2000, true)
		c.seal(1520)
		c.stands.sealed = sealed
		if err := c.follow(ended, 2000, 5); err == nil || errors.Is(err, errLogGone) == sealed {
			t.Errorf("the last mark is copied: %v; the copy ended with %v", sealed, err)
		}
	}
}
