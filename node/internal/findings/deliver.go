package findings

import (
	"context"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// Recipient connects a Reporter with the config group.
type Recipient struct {
	// Self returns the ID of this node.
	Self func() raft.NodeID
	// Clock returns the cluster's time in Unix milliseconds.
	Clock func(now time.Time) int64
	// Record stores findings in the config group.
	Record func(context.Context, []*flotillav1.Finding) error
}

// Run saves new findings and delivers them, until ctx ends.
func (r *Reporter) Run(ctx context.Context, to Recipient) { r.journal.run(ctx, to.deliver) }

// deliver sends findings to the config group, which turns them into events.
func (to Recipient) deliver(ctx context.Context, all []Finding) error {
	self := to.Self()
	now := to.Clock(time.Now())
	var encoded []*flotillav1.Finding
	for _, f := range all {
		message := &flotillav1.Finding{Number: f.Number, TimeMs: now - time.Since(f.At).Milliseconds(), Kind: f.Kind, Group: uint64(f.Group), Text: f.Text}
		if f.Here {
			message.NodeId = uint64(self)
		}
		encoded = append(encoded, message)
	}
	return to.Record(ctx, encoded)
}
