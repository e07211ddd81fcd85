package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// ErrNotConfirmed means that the operator did not answer a question with yes.
var ErrNotConfirmed = errors.New("not confirmed: nothing was changed")

// replyBytesMax limits the length of the operator's reply.
const replyBytesMax = 1024

// AddYesFlag adds the flag that skips Confirm's question.
func AddYesFlag(c *cobra.Command) {
	c.Flags().Bool("yes", false, "do not ask for confirmation on a terminal")
}

// Confirm prints a warning of one or more sentences, and asks whether to continue. It asks only if the standard input
// and the standard error are terminals, and neither --yes nor --accept-loss is set. Otherwise it prints nothing and
// returns nil, so that scripts keep working.
func Confirm(c *cobra.Command, warning string) error {
	if !Asks(c) {
		return nil
	}
	fmt.Fprintf(c.ErrOrStderr(), "%s\nContinue? [y/N] ", warning)
	return awaitYes(c.Context(), c.InOrStdin())
}

// Asks reports whether Confirm would ask.
func Asks(c *cobra.Command) bool { return wantsQuestion(c) && IsTerminal(c.ErrOrStderr()) }

// CannotAsk reports whether a person could reply to a question, but would not see it.
func CannotAsk(c *cobra.Command) bool { return wantsQuestion(c) && !IsTerminal(c.ErrOrStderr()) }

// wantsQuestion reports whether the command runs at a terminal, and no flag has confirmed it.
func wantsQuestion(c *cobra.Command) bool {
	for _, name := range []string{"yes", "accept-loss"} {
		if isSet, _ := c.Flags().GetBool(name); isSet { // A flag that the command lacks counts as not set.
			return false
		}
	}
	return IsTerminal(c.InOrStdin())
}

// awaitYes reads a line, and returns ErrNotConfirmed unless it says yes. If ctx ends first, the read continues until
// the process exits.
func awaitYes(ctx context.Context, in io.Reader) error {
	lines := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(io.LimitReader(in, replyBytesMax)).ReadString('\n')
		lines <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case line := <-lines:
		if line == "y" || line == "yes" {
			return nil
		}
	case <-ctx.Done():
	}
	return ErrNotConfirmed
}

// ConfirmIfRisky warns and asks for confirmation if a requested change, such as a drain, reduces the cluster's fault
// tolerance. With --dry-run it only warns.
func ConfirmIfRisky(c *cobra.Command, g *Globals, order report.Order) error {
	if isDryRun, _ := c.Flags().GetBool("dry-run"); !WarnIfRisky(c, g, order) || isDryRun {
		return nil
	}
	return Confirm(c, "The cluster will survive fewer failures.")
}

// WarnIfRisky prints a warning if a requested change reduces the cluster's fault tolerance, and reports whether it
// did. It ignores a failed status request, because the change will then fail with the same error.
func WarnIfRisky(c *cobra.Command, g *Globals, order report.Order) bool {
	s, _ := g.Cluster.Status(c.Context(), false /* shards */)
	loss := order.LostTolerance(s)
	if loss != "" {
		fmt.Fprintln(c.ErrOrStderr(), "WARNING:", loss)
	}
	return loss != ""
}
