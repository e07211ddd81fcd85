package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newTxnCommand(g *cli.Globals) *cobra.Command {
	d := &dataFlags{Globals: g}
	var conditions, elseOps []string
	var allOrNothing, independently bool
	var command *cobra.Command
	command = d.add(&cobra.Command{
		Use:   "txn OP...",
		Short: "Run several operations as one transaction",
		Long: `Run the operations in one step, in order, if all conditions in --if hold.
Otherwise run the operations in --else, and exit with 1. One line is printed
for each result.

If one operation fails, such as incr on a text, none takes effect, and the exit
code is 1. With --independently, the others take effect, and it is 0.

Any keys can be used together. Keys with the same {tag} are in the same shard,
which makes a transaction quicker.

An operation is one argument, so put quotes around it:
  "get KEY"   "put KEY VALUE"   "del KEY"   "incr KEY [BY]"   "append KEY VALUE"
A condition is one of:
  "KEY exists"   "KEY absent"   "KEY = VALUE"   "KEY version N"
VALUE extends to the end of the argument and may contain spaces.`,
		Example: `  flotilla txn 'incr account:ann -30' 'incr account:bob 30'
  flotilla txn 'get account:ann' 'get account:bob'
  flotilla txn --if '{cart}apples = 3' 'put {cart}apples 2' 'incr {cart}sold'`,
		Args: cobra.ArbitraryArgs,
	}, func(ctx context.Context, c *client.Client, out io.Writer, args []string) error {
		t, err := parseTxn(c, d.keys, conditions, args, elseOps)
		if err != nil {
			return cli.NewUsageError(err)
		}
		// --all-or-nothing=false says the same as --independently.
		independently = independently || (command.Flags().Changed("all-or-nothing") && !allOrNothing)
		if independently {
			t.Independently()
		} else if allOrNothing {
			t.AllOrNothing()
		}
		result, err := t.Commit(ctx)
		if failed := (*client.OpError)(nil); errors.As(err, &failed) {
			return fmt.Errorf("nothing was changed, because an operation on %s would fail: %w",
				report.PrintableKey(failed.Key), explainWrongType(ctx, c, failed.Key, failed.Err))
		}
		if err != nil {
			return err
		}
		ops := args
		if !result.Succeeded {
			ops = elseOps
		}
		for i, r := range result.Results {
			if _, err := fmt.Fprintln(out, resultLine(ops[i], r)); err != nil {
				return err
			}
		}
		if result.Err() != nil && !independently && len(ops) > 1 {
			// An error would claim that nothing has changed.
			fmt.Fprintln(command.ErrOrStderr(),
				"warning: an operation has failed, and below feature level 9 the others are not undone; see --all-or-nothing")
		}
		switch {
		case result.Succeeded:
			return nil
		case len(elseOps) > 0:
			return errors.New("a condition did not hold, so the operations in --else have run")
		}
		return errors.New("a condition did not hold: the operations were not run")
	})
	command.Flags().StringArrayVar(&conditions, "if", nil, "run the operations only if this `CONDITION` holds; can be repeated")
	command.Flags().StringArrayVar(&elseOps, "else", nil, "run this `OP` instead if a condition does not hold; can be repeated")
	command.Flags().BoolVar(&allOrNothing, "all-or-nothing", false, "change nothing if an operation would fail (the default from feature level 9 on)")
	command.Flags().BoolVar(&independently, "independently", false, "let the other operations take effect if one fails")
	command.MarkFlagsMutuallyExclusive("all-or-nothing", "independently")
	return command
}

func parseTxn(c *client.Client, keys cli.KeySyntax, conditions, thenOps, elseOps []string) (*client.Txn, error) {
	if len(thenOps)+len(elseOps) == 0 {
		return nil, errors.New("missing OP: want at least one operation")
	}
	t := c.Txn()
	for _, text := range conditions {
		condition, err := parseCondition(keys, text)
		if err != nil {
			return nil, err
		}
		t.If(condition)
	}
	for _, text := range thenOps {
		op, err := parseOp(keys, text)
		if err != nil {
			return nil, err
		}
		t.Then(op)
	}
	for _, text := range elseOps {
		op, err := parseOp(keys, text)
		if err != nil {
			return nil, err
		}
		t.Else(op)
	}
	return t, nil
}

func parseCondition(keys cli.KeySyntax, text string) (client.Compare, error) {
	key, rest, _, err := keys.Cut(text)
	if err != nil {
		return client.Compare{}, err
	}
	operator, value, hasValue := strings.Cut(rest, " ")
	switch {
	case key == "":
	case operator == "exists" && !hasValue:
		return client.Exists(key), nil
	case operator == "absent" && !hasValue:
		return client.Absent(key), nil
	case operator == "=" && hasValue:
		return client.ValueIs(key, []byte(value)), nil
	case operator == "version" && hasValue:
		if n, err := strconv.ParseUint(value, 10, 64); err == nil {
			return client.VersionIs(key, n), nil
		}
	}
	return client.Compare{}, fmt.Errorf("condition %q: want 'KEY exists', 'KEY absent', 'KEY = VALUE' or 'KEY version N'", text)
}

func parseOp(keys cli.KeySyntax, text string) (client.Op, error) {
	name, rest, _ := strings.Cut(text, " ")
	key, value, hasValue, err := keys.Cut(rest)
	if err != nil {
		return client.Op{}, err
	}
	switch {
	case key == "":
	case name == "get" && !hasValue:
		return client.GetOp(key), nil
	case name == "del" && !hasValue:
		return client.DeleteOp(key), nil
	case name == "put" && hasValue:
		return client.PutOp(key, []byte(value)), nil
	case name == "append" && hasValue:
		return client.AppendOp(key, []byte(value)), nil
	case name == "incr" && !hasValue:
		return client.IncrOp(key, 1), nil
	case name == "incr":
		if delta, err := strconv.ParseInt(value, 10, 64); err == nil {
			return client.IncrOp(key, delta), nil
		}
	}
	return client.Op{}, fmt.Errorf("operation %q: want 'get KEY', 'put KEY VALUE', 'del KEY', 'incr KEY [BY]' or 'append KEY VALUE', each as one argument in quotes", text)
}

// resultLine describes the result of one operation of a transaction.
func resultLine(op string, r client.OpResult) string {
	key := report.PrintableKey(r.Item.Key)
	name, _, _ := strings.Cut(op, " ")
	switch {
	case errors.Is(r.Err, client.ErrNotFound):
		return key + " absent"
	case r.Err != nil:
		return key + " " + r.Err.Error()
	case name == "get":
		return key + " = " + cli.ShownValue(r.Item.Value)
	case name == "incr" || name == "append":
		return key + " " + strconv.FormatInt(r.Number, 10)
	}
	return key + " ok"
}
