package backup

import (
	"context"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// freezeName is the name under which groups are frozen.
const freezeName = "freeze"

// Freeze makes a cluster refuse all clients. Its keys stay, and its archive goes on. It can be repeated.
func Freeze(ctx context.Context, cluster Cluster) error {
	l, m, err := newCloser(ctx, freezeName, cluster)
	if err == nil {
		err = needsLevel4(m)
	}
	if err != nil {
		return err
	}
	l.reason = flotillav1.Closure_FREEZE
	if _, err := l.stepAll(ctx, m, flotillav1.CloseRequest_CHECK); err != nil {
		return err
	}
	if _, err := l.closeAll(ctx, m); err != nil {
		return fmt.Errorf("%w; some groups may be frozen: run flotilla freeze again, or with --undo", err)
	}
	return nil
}

// Thaw makes a frozen cluster serve again. It can be repeated.
func Thaw(ctx context.Context, cluster Cluster) error {
	l, m, err := newCloser(ctx, freezeName, cluster)
	if err == nil {
		err = needsLevel4(m)
	}
	if err == nil {
		_, err = l.stepAll(ctx, m, flotillav1.CloseRequest_THAW)
	}
	return err
}

// Closed says why a cluster is closed, as the first closed group has it. It is nil if all groups are open. It changes
// nothing.
func Closed(ctx context.Context, cluster Cluster) (*flotillav1.Closure, error) {
	l, m, err := newCloser(ctx, "", cluster)
	if err != nil {
		return nil, err
	}
	for _, g := range m.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		// A group refuses this, because the name is empty. But it answers through its log, and with its closure.
		a, err := l.step(ctx, g.ID, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CHECK})
		if err != nil && a.GetCode() != flotillav1.Code_INVALID {
			return nil, err
		}
		if a.GetClosure() != nil {
			return a.GetClosure(), nil
		}
	}
	return nil, nil
}
