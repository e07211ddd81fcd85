package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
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
	login, err := c.CurrentLogin()
	if err != nil {
		return nil, err
	}
	options.User, options.Password = login.User, login.Password
	options.Dialer = &client.GRPCDialer{Credentials: options.Credentials, Options: c.Dial.options()}
	// The client's warnings name Go options, which mean nothing to the user of a command.
	options.Logger = cmp.Or(options.Logger, slog.New(slog.DiscardHandler))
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

// WhileReachable calls the function work, which uses kv. If no server is reachable and none is likely to come up, it
// cancels that function and returns the reason. With awaitClosedPorts, it keeps waiting for closed ports until the
// function returns.
func (c *Client) WhileReachable(ctx context.Context, kv *client.Client, awaitClosedPorts bool, work func(context.Context) error) error {
	workCtx, stop := context.WithCancel(ctx)
	defer stop()
	checkCtx, stopChecking := context.WithCancel(ctx)
	defer stopChecking()
	ended, checkResult := make(chan struct{}), make(chan error, 1)
	go func() {
		err := c.awaitServer(checkCtx, kv, awaitClosedPorts, ended)
		if err != nil {
			stop()
		}
		checkResult <- err
	}()
	err := work(workCtx)
	close(ended)
	if !errors.Is(err, client.ErrUnavailable) {
		stopChecking()
	}
	if checkErr := <-checkResult; checkErr != nil && err != nil {
		return checkErr
	}
	return c.Explain(ctx, err)
}

// awaitServer returns nil as soon as kv has a shard map, a server is reachable, or ctx ends. If no server is
// reachable, it keeps trying until none is likely to come up or the channel ended is closed. It then returns the reason.
func (c *Client) awaitServer(ctx context.Context, kv *client.Client, awaitClosedPorts bool, ended <-chan struct{}) (lastErr error) {
	began := time.Now()
	for pause := ReachCheckDelay; ; pause = ReachCheckEvery {
		select {
		case <-time.After(pause):
		case <-ended:
			return lastErr
		case <-ctx.Done():
			return nil
		}
		if kv.Map() != nil {
			return nil
		}
		dialErrors := c.tryServers(ctx)
		if len(dialErrors) == 0 || ctx.Err() != nil || kv.Map() != nil {
			return nil
		}
		lastErr = allUnreachable(dialErrors)
		if !slices.ContainsFunc(dialErrors, func(u *unreachableError) bool {
			if u.transient {
				return true
			}
			return u.refused && (awaitClosedPorts || time.Since(began) < StartGrace)
		}) {
			return lastErr
		}
	}
}

// WaitMap waits until kv has a shard map and is ready for use.
func (c *Client) WaitMap(ctx context.Context, kv *client.Client) error {
	return c.WhileReachable(ctx, kv, false /* awaitClosedPorts */, func(ctx context.Context) error {
		_, err := kv.WaitMap(ctx)
		return err
	})
}

// tryServers returns nil if any server is reachable, and otherwise the error of each.
func (c *Client) tryServers(ctx context.Context) []*unreachableError {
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
	_, statusErr := c.Status(ctx, false /* shards */)
	lacksOnlyStatus := errors.Is(statusErr, ErrUnknownCall) && !strings.Contains(statusErr.Error(), "unknown service")
	if statusErr != nil && !lacksOnlyStatus && !IsDenied(statusErr) {
		return statusErr // This error says why no node responds.
	}
	return fmt.Errorf("%v; flotilla status shows what the cluster is waiting for", err)
}
