package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// callUpgrade requests the feature levels, and raises the cluster's level if r says so.
func (c *Client) callUpgrade(ctx context.Context, r *flotillav1.UpgradeRequest) (*flotillav1.UpgradeStatus, error) {
	return CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewUpgradesClient,
		func(ctx context.Context, stub flotillav1.UpgradesClient) (*flotillav1.UpgradeStatus, error) {
			return stub.Upgrade(ctx, r)
		})
}

const (
	// finishPollInterval is the interval at which FinishUpgrade polls the cluster.
	finishPollInterval = 200 * time.Millisecond
	// finishGrace is how long FinishUpgrade waits for nodes that may be starting.
	finishGrace = 3 * time.Second
)

// UpgradeStatus returns the feature levels of the cluster and its nodes.
func (c *Client) UpgradeStatus(ctx context.Context) (*flotillav1.UpgradeStatus, error) {
	return c.callUpgrade(ctx, new(flotillav1.UpgradeRequest))
}

// FinishOptions configure FinishUpgrade.
type FinishOptions struct {
	Timeout time.Duration
	// AdoptClients and Force are as in flotillav1.UpgradeRequest.
	AdoptClients, Force bool
	// OnStatus is called with each response of the cluster. It may be nil.
	OnStatus func(*flotillav1.UpgradeStatus)
}

// FinishUpgrade raises the feature level, and waits until all groups have it.
func (c *Client) FinishUpgrade(ctx context.Context, o FinishOptions) (*flotillav1.UpgradeStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	began := time.Now()
	for {
		s, err := c.callUpgrade(ctx, &flotillav1.UpgradeRequest{Finish: true, AdoptClients: o.AdoptClients, Force: o.Force})
		if err != nil {
			return nil, err
		}
		if o.OnStatus != nil {
			o.OnStatus(s)
		}
		if s.Level >= s.Next && len(s.WaitingFor) == 0 {
			return s, nil
		}
		starting := slices.ContainsFunc(s.Nodes, func(n *flotillav1.NodeLevel) bool { return n.Highest == 0 })
		if s.Level < s.Next && (!starting || time.Since(began) >= finishGrace) {
			return nil, notFinished(s)
		}
		if tick.Sleep(ctx, finishPollInterval) != nil {
			return nil, notFinished(s)
		}
	}
}

// notFinished returns an error that says what holds up the upgrade.
func notFinished(s *flotillav1.UpgradeStatus) error {
	what := "the upgrade cannot be finished yet, and nothing has changed"
	switch {
	case s.Level >= s.Next:
		what = fmt.Sprintf("the cluster has feature level %d, but not all groups have it yet. They get it without this command", s.Level)
	case slices.ContainsFunc(s.Nodes, func(n *flotillav1.NodeLevel) bool { return n.Prepared > s.Level }):
		what = "the upgrade is not finished yet. The cluster finishes it by itself when nothing is in the way"
	}
	return errors.New(what + ". Waiting for " + strings.Join(s.WaitingFor, "; "))
}
