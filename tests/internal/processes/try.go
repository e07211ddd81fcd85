package processes

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TryRun is like Run, but returns an error instead of an exit code. The error wraps an [exec.ExitError] if the command
// failed. The command is killed when ctx ends. Any goroutine may call TryRun, provided that no node is being added.
func (c *Cluster) TryRun(ctx context.Context, args ...string) (stdout string, err error) {
	ctx, cancel := context.WithTimeout(ctx, wait.Deadline)
	defer cancel()
	line := slices.Concat(c.Flags, args)
	if !slices.Contains(args, "--server") {
		line = append([]string{"--server", strings.Join(c.Servers(), ",")}, line...)
	}
	var out, stderr strings.Builder
	cmd := exec.CommandContext(ctx, c.binary(), line...)
	cmd.SysProcAttr = endsWithTest()
	cmd.Stdout, cmd.Stderr = &out, &stderr
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("flotilla %s: %w: %s%s", strings.Join(args, " "), err, &out, &stderr)
	}
	return out.String(), nil
}
