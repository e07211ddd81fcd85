package client

import (
	"fmt"
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// rivalsMax is how many identical blocking commands of a client, such as BLPOP on one list, watch their keys at once.
// Further calls wait for one of them to end. Each change makes all watchers run their command, so without a limit a job
// would cost a request for each idle worker. With a limit of one, the workers would take the jobs of a burst one after
// another.
const rivalsMax = 16

// waitPlaces enforces rivalsMax. The zero value is ready for use.
type waitPlaces struct {
	// mu guards byCommand, and rivals.count.
	mu        sync.Mutex
	byCommand map[string]*rivals
}

// rivals are the blocking calls that compete for the same elements: if one of them finds nothing, so would all.
type rivals struct {
	count int
	// places is a semaphore. A call holds one place while it watches.
	places chan struct{}
}

// join returns the places for which a blocking command competes. The caller must call leave when it has ended.
func (w *waitPlaces) join(database int, run *flotillav1.Run) (places chan struct{}, leave func()) {
	if run.Reads {
		// XREAD takes nothing away, so each call needs each entry.
		return make(chan struct{}, 1), func() {}
	}
	args := run.Args
	if syntax.IsWord(args[0], "xreadgroup") && syntax.IsWord(args[1], "group") {
		const consumerIndex = 3
		args = slices.Concat(args[:consumerIndex], args[consumerIndex+1:])
	}
	command := fmt.Sprintf("%d %q", database, args)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byCommand == nil {
		w.byCommand = make(map[string]*rivals)
	}
	r := w.byCommand[command]
	if r == nil {
		r = &rivals{places: make(chan struct{}, rivalsMax)}
		w.byCommand[command] = r
	}
	r.count++
	return r.places, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		r.count--
		if r.count == 0 {
			delete(w.byCommand, command)
		}
	}
}
