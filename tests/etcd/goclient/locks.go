//go:build judges

package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	sessions   = 20
	sessionTTL = 10 // seconds
	lockTime   = 15 * time.Second
	// callTimeout is the timeout of half of the sessions. The others have none.
	callTimeout = 3 * time.Second
)

// useLocks is meant for an etcd with a low rate. As most programs do, it does not repeat a release that has failed.
func useLocks(ctx context.Context, c *clientv3.Client) error {
	all := make([]*concurrency.Session, sessions)
	err := forEach(sessions, sessions, func(i int) (err error) {
		all[i], err = concurrency.NewSession(c, concurrency.WithTTL(sessionTTL))
		return err
	})
	if err != nil {
		return err
	}
	var held, failed atomic.Int64
	end := time.Now().Add(lockTime)
	// A blocked lock must not keep the others waiting forever.
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	time.AfterFunc(lockTime+time.Minute, stop)
	err = forEach(sessions, sessions, func(i int) error {
		withTimeout := func(call func(context.Context) error) error {
			if i%2 == 0 {
				return call(ctx)
			}
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			return call(ctx)
		}
		mutex, election := concurrency.NewMutex(all[i], fmt.Sprint("locks/", i%5)), concurrency.NewElection(all[i], "locks/leader")
		acquire, release := mutex.Lock, mutex.Unlock
		if i < 4 {
			acquire, release = func(ctx context.Context) error { return election.Campaign(ctx, "") }, election.Resign
		}
		for time.Now().Before(end) && ctx.Err() == nil {
			if withTimeout(acquire) != nil {
				failed.Add(1)
			} else if err := withTimeout(release); err != nil {
				stop()
				return fmt.Errorf("session %d cannot release its lock: %w", i, err)
			} else {
				held.Add(1)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	left, err := c.Get(ctx, "locks/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	fmt.Printf("%d locks were held, %d attempts have failed, and %d keys are left\n", held.Load(), failed.Load(), left.Count)
	if left.Count > 0 || held.Load() == 0 {
		return errors.New("the locks are blocked")
	}
	// This fails if a lease has expired.
	return forEach(sessions, sessions, func(i int) error { return all[i].Close() })
}
