package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/serve"
	"github.com/flotilla-kv/flotilla/internal/network/plug"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/node"
)

// member is one run of a node inside the process of flotilla dev, from its start to its end. All its network traffic goes
// through the field plug. Pulling the plug cuts the node off at once, which simulates a crash.
type member struct {
	name, dir string
	node      *node.Node
	plug      *plug.Plug
	// life ends when the node fails, or is about to be stopped. Its cause says why.
	life context.Context
	end  context.CancelCauseFunc
	// watchDone is closed when the goroutine that reports the node's failure has ended.
	watchDone chan struct{}
}

var errKilled = errors.New("it was killed")

// startMember starts a node. If the node fails later, the member is sent to the channel failures, unless it is stopped first.
func startMember(o node.Options, out io.Writer, failures chan<- *member) (*member, error) {
	m := &member{name: o.Name, dir: o.DataDir, plug: plug.New(), watchDone: make(chan struct{})}
	o.Network = m.plug
	o.Logger = slog.New(untilPulled{o.Logger.Handler(), m.plug})
	var err error
	if m.node, err = node.Start(o); err != nil {
		return nil, err
	}
	serve.CountDroppedLines(out, m.node)
	watch, endWatch := context.WithCancelCause(context.Background())
	life, fail := context.WithCancelCause(watch)
	m.life = life
	m.end = endWatch
	go func() {
		defer close(m.watchDone)
		select {
		case err := <-m.node.Failed():
			fail(err)
		case <-watch.Done():
			fail(context.Cause(watch))
			return
		}
		select {
		case failures <- m:
		case <-watch.Done():
		}
	}()
	return m, nil
}

// waitReady waits until the node is ready. If ctx times out first, the error says what the node is waiting for.
func (m *member) waitReady(ctx context.Context) error {
	waitCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	reason := "its start"
	switch err := m.node.WaitReady(waitCtx, func(what string) { reason = what }); {
	case m.life.Err() != nil:
		return fmt.Errorf("%s: %w", m.name, context.Cause(m.life))
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("%w: %s is waiting for %s", context.Cause(ctx), m.name, reason)
	default:
		return err
	}
}

// stop stops the node in order. It does not transfer leaderships.
func (m *member) stop() error {
	m.end(context.Canceled)
	<-m.watchDone
	return serve.StopNode(m.node, serve.StopTimeout, false /* handOver */)
}

// kill ends the node so that clients and other nodes cannot tell it from kill -9.
func (m *member) kill() error {
	m.plug.Pull()
	m.end(errKilled)
	if err := m.stop(); errors.Is(err, context.DeadlineExceeded) { // Other errors follow from the broken connections.
		return err
	}
	// A killed process leaves this mark behind, so the node reports a crash after its next start.
	return os.WriteFile(filepath.Join(m.dir, datadir.RunningMark), nil, 0o600)
}

// untilPulled is a log handler that falls silent when the plug is pulled, as a killed process would.
type untilPulled struct {
	slog.Handler
	plug *plug.Plug
}

// Enabled implements slog.Handler.
func (h untilPulled) Enabled(ctx context.Context, level slog.Level) bool {
	return h.Handler.Enabled(ctx, level) && !h.plug.IsPulled()
}

// WithAttrs implements slog.Handler.
func (h untilPulled) WithAttrs(attrs []slog.Attr) slog.Handler {
	return untilPulled{h.Handler.WithAttrs(attrs), h.plug}
}

// WithGroup implements slog.Handler.
func (h untilPulled) WithGroup(name string) slog.Handler {
	return untilPulled{h.Handler.WithGroup(name), h.plug}
}
