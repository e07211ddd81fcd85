package backup

import (
	"context"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/keys/presence"
)

// followUpsMax limits each list of FollowUps.
const followUpsMax = 100

// FollowUps lists what a restore into a cluster that serves leaves for the operator to do.
type FollowUps struct {
	// Sets has the sets of client/partition that have got keys while their workers were running. These have not loaded them.
	Sets []presence.Set
	// Etcds names the virtual etcds that exist, and so have got none of their keys back.
	Etcds []string
}

// followUpLog collects FollowUps. It is safe for concurrent use.
type followUpLog struct {
	mu    sync.Mutex // mu guards found.
	found FollowUps
}

// note looks at a key of the backup, given its stored name.
func (l *followUpLog) note(name []byte, wasMissing bool) {
	if wasMissing {
		if set, ok := presence.SetOfData(name); ok {
			addOnce(&l.mu, &l.found.Sets, set)
		}
	} else if etcd, ok := store.NameOf(string(name)); ok {
		addOnce(&l.mu, &l.found.Etcds, etcd)
	}
}

func addOnce[T comparable](mu *sync.Mutex, list *[]T, element T) {
	mu.Lock()
	defer mu.Unlock()
	if len(*list) < followUpsMax && !slices.Contains(*list, element) {
		*list = append(*list, element)
	}
}

// finish returns the result, without the sets that are known to have no workers. Call it after the last call of note.
func (l *followUpLog) finish(ctx context.Context, k *keyLoader) FollowUps {
	ctx, cancel := context.WithTimeout(ctx, insertTimeout)
	defer cancel()
	l.found.Sets = slices.DeleteFunc(l.found.Sets, func(set presence.Set) bool {
		hasWorkers, err := k.hasWorkers(ctx, set)
		return err == nil && !hasWorkers
	})
	slices.Sort(l.found.Etcds)
	return l.found
}
