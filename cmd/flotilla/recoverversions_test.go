package main

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestVersionsAndTokensRiseAfterARecovery(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		ctx := t.Context()
		takeLock := func(kv *client.Client) uint64 {
			lock, err := kv.Lock(ctx, "{key}lock")
			c.noError(err)
			c.noError(lock.Unlock(ctx))
			return lock.Token()
		}
		c.Stop(2)
		kv := c.Client(0, 1)
		lostWrite, err := kv.Put(ctx, "key", []byte("lost"))
		c.noError(err)
		var lostToken uint64
		for range 20 {
			lostToken = takeLock(kv)
		}
		c.Kill(0)
		c.Kill(1)
		c.mustRun("config recover --accept-loss --data-dir " + c.Nodes[2].DataDir)
		c.Start(2)
		wait.NoError(t, func() error {
			time.Sleep(time.Second)
			if c.run(ctx, "group recover 2 --accept-loss", nil, io.Discard) != exitOK {
				return errors.New("the group is not recovered")
			}
			return nil
		})

		kv = c.Client(2)
		_, err = kv.Put(ctx, "key", []byte("other"))
		c.noError(err)
		if _, err := kv.Put(ctx, "key", []byte("stale"), client.IfVersion(lostWrite.Version)); !errors.Is(err, client.ErrConditionFailed) {
			t.Errorf("a put with the version of the lost value returned %v, want a failed condition", err)
		}
		if token := takeLock(kv); token <= lostToken {
			t.Errorf("token %d follows token %d", token, lostToken)
		}
	})
}
