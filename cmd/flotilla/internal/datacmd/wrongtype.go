package datacmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// explainWrongType returns the error of an operation on a key. If a virtual etcd has caused it, the result says so.
func explainWrongType(ctx context.Context, c *client.Client, key string, err error) error {
	if !errors.Is(err, client.ErrWrongType) || !strings.HasPrefix(key, keyname.EtcdPrefix) {
		return err
	}
	// If the scan fails, its item has no type, and the original error is still true.
	for item := range c.Scan(ctx, client.Range(key, key+"\x00"), client.KeysOnly()) {
		if item.Type == client.TypeEtcd {
			return fmt.Errorf("%s holds a virtual etcd, which only flotilla etcd delete can delete", report.PrintableKey(key))
		}
	}
	return err
}
