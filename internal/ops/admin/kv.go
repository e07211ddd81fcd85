package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
)

// NewKV returns a key-value client that uses the same servers and credentials.
func (c *Client) NewKV(options client.Options) (*client.Client, error) {
	var err error
	options.Servers, err = c.Servers()
	if err != nil {
		return nil, err
	}
	options.Credentials, err = c.credentials()
	if err != nil {
		return nil, err
	}
	options.Dialer = &client.GRPCDialer{Credentials: options.Credentials, Options: c.Dial.options()}
	return client.New(options)
}

// A key-value client retries until its deadline, because nodes come and go. A command should fail sooner if no
// server is reachable, so WhileReachable checks that separately.
const (
	// ReachCheckDelay is the time before the first check. Most commands are done by then.
	ReachCheckDelay = 100 * time.Millisecond
	// ReachCheckEvery is the interval between further checks.
	ReachCheckEvery = 100 * time.Millisecond
	// StartGrace is how long a closed port gets to open, because its node may be starting.
	StartGrace = 500 * time.Millisecond
)

// WhileReachable runs do, which uses kv. If no server is reachable and none is likely to come up, it cancels do and
// returns the reason. If patient is true, it keeps waiting for closed ports until do returns.
func (c *Client) WhileReachable(ctx context.Context, kv *client.Client, patient bool, do func(context.Context) error) error {
	working, stop := context.WithCancel(ctx)
	defer stop()
	checking, stopChecking := context.WithCancel(ctx)
	defer stopChecking()
	ended, found := make(chan struct{}), make(chan error, 1)
	go func() {
		err := c.awaitServer(checking, kv, patient, ended)
		if err != nil {
			stop()
		}
		found <- err
	}()
	err := do(working)
	close(ended)
	if !errors.Is(err, client.ErrUnavailable) {
		stopChecking()
	}
	if why := <-found; why != nil && err != nil {
		return why
	}
	return c.Explain(ctx, err)
}

// awaitServer returns nil as soon as kv has a shard map, a server is reachable, or ctx ends. If no server is
// reachable, it returns the reason when none is likely to come up, or when ended is closed.
func (c *Client) awaitServer(ctx context.Context, kv *client.Client, patient bool, ended <-chan struct{}) (last error) {
	began := time.Now()
	for pause := ReachCheckDelay; ; pause = ReachCheckEvery {
		select {
		case <-time.After(pause):
		case <-ended:
			return last
		case <-ctx.Done():
			return nil
		}
		if kv.Map() != nil {
			return nil
		}
		all := c.tryServers(ctx)
		if len(all) == 0 || ctx.Err() != nil || kv.Map() != nil {
			return nil
		}
		last = allUnreachable(all)
		if !slices.ContainsFunc(all, func(u *unreachable) bool {
			return u.transient || u.refused && (patient || time.Since(began) < StartGrace)
		}) {
			return last
		}
	}
}

// WaitMap waits until kv has a shard map and is ready for use.
func (c *Client) WaitMap(ctx context.Context, kv *client.Client) error {
	return c.WhileReachable(ctx, kv, false, func(ctx context.Context) error {
		_, err := kv.WaitMap(ctx)
		return err
	})
}

// tryServers returns nil if any server is reachable, and otherwise the error of each.
func (c *Client) tryServers(ctx context.Context) []*unreachable {
	all, err := c.eachServer(ctx, func(string, *grpc.ClientConn) bool { return true })
	if err != nil {
		return nil
	}
	return all
}

// Explain adds a cause and a remedy to the error of a request that no node could serve. It returns other errors
// unchanged.
func (c *Client) Explain(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return err
	}
	if errors.Is(err, client.ErrNoQuorum) {
		return fmt.Errorf("%w; flotilla status shows which nodes are down", err)
	}
	if !errors.Is(err, client.ErrUnavailable) || errors.Is(err, client.ErrDamaged) {
		return err
	}
	if _, statusErr := c.Status(ctx, false); statusErr != nil && !errors.Is(statusErr, ErrUnknownCall) && !IsDenied(statusErr) {
		return statusErr // This error says why no node responds.
	}
	return fmt.Errorf("%v; flotilla status shows what the cluster is waiting for", err)
}
