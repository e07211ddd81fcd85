package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// BackgroundError is a failure of the work that every entry does before its commands. A replica cannot skip that work,
// because the other replicas may be able to do it. Neither can the leader hold it back, except by proposing nothing.
type BackgroundError struct {
	// Work describes the work for an operator. It contains no key.
	Work string
	Err  error
}

func (e *BackgroundError) Error() string { return fmt.Sprintf("%s: %v", e.Work, e.Err) }

// Unwrap returns the cause.
func (e *BackgroundError) Unwrap() error { return e.Err }

func expiryError(shard shardmap.ShardID, err error) error {
	return &BackgroundError{Work: fmt.Sprintf("the expiry of a key in shard %d", shard), Err: err}
}

func cleanupError(shard shardmap.ShardID, err error) error {
	return &BackgroundError{Work: fmt.Sprintf("the removal of a deleted value's pages in shard %d", shard), Err: err}
}
