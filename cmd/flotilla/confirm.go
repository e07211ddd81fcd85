package main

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

// errNotConfirmed means that the operator did not answer a question with yes.
var errNotConfirmed = errors.New("not confirmed: nothing was changed")

// replyBytesMax limits the length of the operator's reply.
const replyBytesMax = 1024

// addYesFlag adds the flag that skips confirm's question.
func addYesFlag(c *cobra.Command) {
	c.Flags().Bool("yes", false, "do not ask for confirmation on a terminal")
}

// confirm prints a warning of one or more sentences, and asks whether to continue. It asks only if the standard input
// and the standard error are terminals, and neither --yes nor --accept-loss is set. Otherwise it prints nothing and
// returns nil, so that scripts keep working.
func confirm(c *cobra.Command, warning string) error {
	if !asks(c) {
		return nil
	}
	fmt.Fprintf(c.ErrOrStderr(), "%s\nContinue? [y/N] ", warning)
	return awaitYes(c.Context(), c.InOrStdin())
}

// asks reports whether confirm would ask.
func asks(c *cobra.Command) bool { return wantsQuestion(c) && isTerminal(c.ErrOrStderr()) }

// cannotAsk reports whether a person could reply to a question, but would not see it.
func cannotAsk(c *cobra.Command) bool { return wantsQuestion(c) && !isTerminal(c.ErrOrStderr()) }

// wantsQuestion reports whether the command runs at a terminal, and no flag has confirmed it.
func wantsQuestion(c *cobra.Command) bool {
	for _, name := range []string{"yes", "accept-loss"} {
		if isSet, _ := c.Flags().GetBool(name); isSet { // A flag that the command lacks counts as not set.
			return false
		}
	}
	return isTerminal(c.InOrStdin())
}

// awaitYes reads a line, and returns errNotConfirmed unless it says yes. If ctx ends first, the read continues until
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
	return errNotConfirmed
}

// warnAndConfirm returns a function that prints a warning, even in scripts, and then calls confirm with the
// consequence.
func warnAndConfirm(c *cobra.Command, consequence string) func(warning string) error {
	return func(warning string) error {
		fmt.Fprintln(c.ErrOrStderr(), "WARNING:", warning)
		return confirm(c, consequence)
	}
}

// confirmIfRisky warns and asks for confirmation if a requested change, such as a drain, reduces the cluster's fault
// tolerance. With --dry-run it only warns.
func confirmIfRisky(c *cobra.Command, g *globals, order report.Order) error {
	if isDryRun, _ := c.Flags().GetBool("dry-run"); !warnIfRisky(c, g, order) || isDryRun {
		return nil
	}
	return confirm(c, "The cluster will survive fewer failures.")
}

// warnIfRisky prints a warning if a requested change reduces the cluster's fault tolerance, and reports whether it
// did. It ignores a failed status request, because the change will then fail with the same error.
func warnIfRisky(c *cobra.Command, g *globals, order report.Order) bool {
	s, _ := g.cluster.Status(c.Context(), false /* shards */)
	loss := order.LostTolerance(s)
	if loss != "" {
		fmt.Fprintln(c.ErrOrStderr(), "WARNING:", loss)
	}
	return loss != ""
}
