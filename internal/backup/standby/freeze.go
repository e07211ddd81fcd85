package standby

import (
	"context"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// Freeze makes a cluster refuse all clients. The cluster keeps its keys, and its archive continues. It is safe to
// repeat.
func Freeze(ctx context.Context, cluster backup.Cluster) error {
	l, m, err := backup.NewCloser(ctx, protocol.Frozen, cluster)
	if err != nil {
		return err
	}
	l.Reason = flotillav1.Closure_FREEZE
	if _, err := l.StepAll(ctx, m, flotillav1.CloseRequest_CHECK); err != nil {
		return err
	}
	if _, err := l.CloseAll(ctx, m); err != nil {
		return fmt.Errorf("%w; some groups may be frozen: run flotilla freeze again, or with --undo", err)
	}
	return nil
}
