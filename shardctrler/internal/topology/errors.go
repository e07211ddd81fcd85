package topology

import (
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A command or call that is refused with one of these errors had no effect.
var (
	ErrInitialised = errors.New("the cluster is already initialised")
	// Nodes of other releases look for this text in responses, so it must not change.
	ErrNotInitialised = errors.New("there is no cluster yet: run flotilla init at one node")
	ErrOtherCluster   = errors.New("the node belongs to another cluster")
	ErrNodeRemoved    = errors.New("this node was removed from the cluster: to use the machine again, start it with an empty data directory")
	ErrUnknownNode    = errors.New("the cluster has no node with the identity in this data directory")
	ErrTooManyNodes   = fmt.Errorf("the cluster has %d nodes, which is the limit", nodesMax)
	ErrNoConfig       = errors.New("there is no such config")
)

// NameTakenError refuses a Register because another node has the name.
type NameTakenError struct {
	Name string
	Node raft.NodeID
}

func (e *NameTakenError) Error() string {
	return fmt.Sprintf("the name %q belongs to node %d, which has another data directory. If that node is lost, run `flotilla node remove %s`: "+
		"this node then joins as a new one", e.Name, e.Node, e.Name)
}

// InvalidError refuses a command or call that is invalid in any state.
type InvalidError struct {
	Why  string
	text *phrase.Text
}

func (e *InvalidError) Error() string { return e.Why }

// Invalidf returns an *InvalidError with a formatted reason.
func Invalidf(format string, args ...any) error {
	text := phrase.New(format, args...)
	return &InvalidError{Why: text.String(), text: &text}
}

// StaleError refuses a command or call that does not fit the present state. It may succeed in another state.
type StaleError struct {
	Why  string
	text *phrase.Text
	// isShardNotLost is true if the command would remake a shard that is not lost.
	isShardNotLost bool
}

func (e *StaleError) Error() string { return e.Why }

// Stalef returns a *StaleError with a formatted reason.
func Stalef(format string, args ...any) error {
	text := phrase.New(format, args...)
	return &StaleError{Why: text.String(), text: &text}
}

// IsShardNotLost reports whether an error refuses to remake a shard because it is not known to be lost.
func IsShardNotLost(err error) bool {
	stale, ok := errors.AsType[*StaleError](err)
	return ok && stale.isShardNotLost
}

// ShowError returns the text of an error for people. The method Error returns the text that may be stored.
func ShowError(err error, names phrase.Names) string {
	var text *phrase.Text
	switch e := err.(type) {
	case *InvalidError:
		text = e.text
	case *StaleError:
		text = e.text
	}
	if text == nil {
		return err.Error()
	}
	return text.Show(names)
}

// ForgottenConfigError is returned for a config that is no longer stored.
type ForgottenConfigError struct{ Num, Oldest shardmap.ConfigNum }

func (e *ForgottenConfigError) Error() string {
	return fmt.Sprintf("config %d is no longer stored; the oldest is %d", e.Num, e.Oldest)
}
