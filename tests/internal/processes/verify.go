package processes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/ops/verify"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Verify runs flotilla verify, and returns an error if it finds damage or if the cluster has ever found any. It waits
// for replicas that cannot be checked yet.
func (c *Cluster) Verify() error {
	c.t.Helper()
	if err := c.verify(false /* expectsDamage */); err != nil {
		return err
	}
	if v := c.Status().Verification; v.GetFound() > 0 {
		return fmt.Errorf("the cluster has found damage earlier: %v", v.Findings)
	}
	return nil
}

// MustVerify ends the test if Verify fails.
func (c *Cluster) MustVerify() {
	c.t.Helper()
	if err := c.Verify(); err != nil {
		c.t.Fatal(err)
	}
}

// VerifyRepaired repeats flotilla verify until it finds no damage. Use it after a test has damaged the cluster.
func (c *Cluster) VerifyRepaired() error { return c.verify(true /* expectsDamage */) }

func (c *Cluster) verify(expectsDamage bool) error {
	return wait.Poll(wait.Deadline, func() error {
		out, err := c.TryRun(context.Background(), "verify", "--wait", "30s", "-o", "json")
		if err == nil {
			return nil
		}
		var r verify.Result
		if jsonErr := json.Unmarshal([]byte(out), &r); jsonErr != nil {
			return errors.Join(err, jsonErr)
		}
		c.t.Logf("flotilla verify: %s: %v %v", r.Summary(), r.Damage, r.NotChecked)
		if !expectsDamage && len(r.Damage)+len(r.Lost) > 0 {
			return wait.Permanent(err)
		}
		return err
	})
}
