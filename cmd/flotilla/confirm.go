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

// replyBytesMax limits how much of an answer is read.
const replyBytesMax = 1024

// addYesFlag adds the flag that skips confirm's question.
func addYesFlag(c *cobra.Command) {
	c.Flags().Bool("yes", false, "do not ask for confirmation on a terminal")
}

// confirm prints a warning of one or more sentences, and asks whether to continue. It asks only if the standard input
// and the standard error are terminals, and neither --yes nor --accept-loss is set. Otherwise it prints nothing and
// returns nil, so that scripts keep working.
func confirm(c *cobra.Command, warning string) error {
	for _, name := range []string{"yes", "accept-loss"} {
		if set, _ := c.Flags().GetBool(name); set { // A flag that the command lacks counts as not set.
			return nil
		}
	}
	if !isTerminal(c.InOrStdin()) || !isTerminal(c.ErrOrStderr()) {
		return nil
	}
	fmt.Fprintf(c.ErrOrStderr(), "%s\nContinue? [y/N] ", warning)
	return awaitYes(c.Context(), c.InOrStdin())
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

// warnAndConfirm returns a function that prints a warning, also in scripts, and then calls confirm with its consequence.
func warnAndConfirm(c *cobra.Command, consequence string) func(warning string) error {
	return func(warning string) error {
		fmt.Fprintln(c.ErrOrStderr(), "WARNING:", warning)
		return confirm(c, consequence)
	}
}

// announceOrder warns and asks before an order that lowers what the cluster survives.
func announceOrder(c *cobra.Command, g *globals, order report.Order) error {
	if dry, _ := c.Flags().GetBool("dry-run"); !warnOfOrder(c, g, order) || dry {
		return nil
	}
	return confirm(c, "The cluster will survive fewer failures.")
}

// warnOfOrder reports whether it has printed a warning. If there is no status, the order's own error will say why.
func warnOfOrder(c *cobra.Command, g *globals, order report.Order) bool {
	s, _ := getStatus(c.Context(), g, false)
	loss := order.Lowers(s)
	if loss != "" {
		fmt.Fprintln(c.ErrOrStderr(), "WARNING:", loss)
	}
	return loss != ""
}
