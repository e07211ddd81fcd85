package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/datacmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/managecmd"
)

// TestTheKeysOfALostOwnerCanBeFound follows the steps of docs/runbooks/recovery.md. The shard of an owner is random, so there are
// enough owners to have some in each group.
func TestTheKeysOfALostOwnerCanBeFound(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		const count, ttl = 32, 10 * time.Second
		lost := c.createGroupToLose(2 /* shards */)
		kv, owners := c.Client(0), make(map[string]*client.Owner)
		for i := range count {
			key := fmt.Sprintf("{%s}%d", lost.keptKey, i)
			owner, err := kv.NewOwner(t.Context(), client.OwnerTTL(ttl))
			c.noError(err)
			c.noError(owner.Put(t.Context(), key, nil))
			owners[key] = owner
		}
		c.mustRun(fmt.Sprintf("put {%s}expiring v --ttl 1h", lost.keptKey))
		c.lose(&lost)
		c.expect("shard remake --all --wait", exitOK, managecmd.LostOwnersWarning)
		for key, owner := range owners {
			result, err := kv.Txn().If(owner.Held()).Then(client.GetOp(key)).Commit(t.Context())
			if c.noError(err); result.Succeeded {
				delete(owners, key)
			} else if owner.Err() == nil {
				t.Errorf("the program has not learned that the owner of %s is lost", key)
			}
		}
		if len(owners) == 0 || len(owners) == count {
			t.Fatalf("%d of %d owners are lost, want only some", len(owners), count)
		}

		kv.Close()
		time.Sleep(ttl + time.Second)
		for line := range strings.Lines(c.expect("scan --keys-only -o json", exitOK, `"owned":true`)) {
			var item datacmd.ItemJSON
			c.noError(json.Unmarshal([]byte(line), &item))
			if isOfLostOwner := owners[item.Key] != nil; item.Owned != isOfLostOwner {
				t.Errorf("got %s, want owned to be %v", line, isOfLostOwner)
			} else if item.Owned {
				c.mustRun("del " + item.Key)
			}
		}
		if keys := c.expect("scan --keys-only", exitOK, ""); len(strings.Fields(keys)) != 2 {
			t.Errorf("got the keys %q, want only the two without an owner", keys)
		}
	})
}
