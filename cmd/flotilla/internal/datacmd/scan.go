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

// scanCommand holds the command line of flotilla scan. After prepare, its keys are decoded.
type scanCommand struct {
	dataFlags
	prefix, start, end, after     string
	limit                         int
	keysOnly, reverse, noSnapshot bool
	stderr                        io.Writer
}

func newScanCommand(g *cli.Globals) *cobra.Command {
	s := &scanCommand{dataFlags: dataFlags{Globals: g}}
	command := s.add(&cobra.Command{
		Use:   "scan [PREFIX]",
		Short: "List keys and values in key order",
		Long: `List the keys that begin with PREFIX in order, one line for each: the key, a
tab, and the value. Keys and values that are not plain text are quoted. With
-o json, each line is an object. PREFIX is plain text, not a pattern.

A collection, such as a hash, is listed with an empty value. -o json has its type.

Without PREFIX or flags it lists all keys of database 0. The list shows one
moment. A --timeout limits the whole scan. The default applies to each page.

To get the next page of a list with --limit, repeat the command with --after
and the last key. Add --keys quoted if that key was printed in quotes. That
works in both directions.`,
		Example: `  flotilla scan user: --limit 20
  flotilla scan orders/ --reverse --limit 20
  flotilla scan orders/ --reverse --limit 20 --after orders/4711
  flotilla scan --start a --end c --keys-only`,
		Args:    cli.CheckArgs,
		PreRunE: s.prepare,
	}, s.run)
	command.Flags().StringVar(&s.prefix, "prefix", "", "list only keys that start with this text; the same as PREFIX")
	command.Flags().StringVar(&s.start, "start", "", "list only this key and higher ones")
	command.Flags().StringVar(&s.end, "end", "", "list only keys below this one")
	command.Flags().StringVar(&s.after, "after", "", "continue behind this `KEY`, the last one of the previous page")
	command.Flags().BoolVar(&s.reverse, "reverse", false, "list the highest key first")
	command.Flags().IntVar(&s.limit, "limit", 0, "list at most this many keys (0 means all)")
	command.Flags().BoolVar(&s.keysOnly, "keys-only", false, "print only the keys")
	command.Flags().BoolVar(&s.noSnapshot, "no-snapshot", false, "read each page of keys as it is then, so that nodes keep no old data")
	g.AddOutputFlag(command)
	return command
}

func (s *scanCommand) prepare(c *cobra.Command, args []string) error {
	s.stderr = c.ErrOrStderr()
	if len(args) > 0 && c.Flags().Changed("prefix") {
		return cli.Usagef("PREFIX and --prefix cannot be used together")
	}
	if len(args) > 0 {
		s.prefix = args[0]
	}
	if s.keys == cli.KeysPlain && isListedForm(s.after) {
		return cli.Usagef("--after %s looks like a quoted key of a list: add --keys quoted", s.after)
	}
	if err := s.keys.DecodeAll(&s.prefix, &s.start, &s.end, &s.after); err != nil {
		return err
	}
	switch {
	case s.reverse && s.end != "" && s.start > s.end:
		return cli.Usagef("--start is above --end: --start is the lower bound even with --reverse")
	case s.after != "" && !strings.HasPrefix(s.after, s.prefix):
		return cli.Usagef("--after %s: want a whole key, which begins with %s", report.PrintableKey(s.after), report.PrintableKey(s.prefix))
	case s.limit < 0:
		fmt.Fprintf(s.stderr, "flotilla: warning: --limit %d is negative, so all keys are listed\n", s.limit)
	}
	return nil
}

// isListedForm reports whether an argument is the quoted form in which lists show some other key.
func isListedForm(arg string) bool {
	key, err := strconv.Unquote(arg)
	return err == nil && report.PrintableKey(key) == arg
}

func (s *scanCommand) run(ctx context.Context, c *client.Client, out io.Writer, _ []string) error {
	printLine := printItem
	switch {
	case s.Output == "json":
		printLine = printItemJSON
	case s.keysOnly:
		printLine = printKey
	}
	count, lastKey := 0, ""
	for item, err := range c.Scan(ctx, s.options()...) {
		if interrupted, ok := errors.AsType[*client.ScanInterruptedError](err); ok {
			err = interrupted.Unwrap()
		}
		if err != nil {
			if count > 0 {
				fmt.Fprintf(s.stderr, "The list is incomplete. To list the other keys as of a later moment, add %s\n", s.keys.FlagFor("--after", lastKey))
			}
			return err
		}
		if count > 0 && count == s.limit {
			fmt.Fprintf(s.stderr, "More keys follow. To list them, add %s\n", s.keys.FlagFor("--after", lastKey))
			return nil
		}
		if err := printLine(out, item); err != nil {
			return err
		}
		count++
		lastKey = item.Key
	}
	if reason := s.whyEmpty(); count == 0 && reason != "" {
		fmt.Fprintf(s.stderr, "flotilla: warning: no keys: %s\n", reason)
	}
	return nil
}

func (s *scanCommand) options() []client.ScanOption {
	limit := s.limit
	if limit > 0 && cli.IsTerminal(s.stderr) {
		limit++ // The further key tells whether there is another page.
	}
	options := []client.ScanOption{client.Prefix(s.prefix), client.Range(s.start, s.end), client.After(s.after), client.Limit(limit)}
	if s.reverse {
		options = append(options, client.Reverse())
	}
	if s.keysOnly {
		options = append(options, client.KeysOnly())
	}
	if s.noSnapshot {
		options = append(options, client.NoSnapshot())
	}
	return options
}

// whyEmpty returns the mistake that probably explains an empty list, or "" if there is none.
func (s *scanCommand) whyEmpty() string {
	endsBeforePrefix := s.end != "" && s.end <= s.prefix
	startsBehindPrefix := s.start > s.prefix && !strings.HasPrefix(s.start, s.prefix)
	switch {
	case s.end != "" && s.start >= s.end:
		return "--start is not below --end, which is excluded; for descending order, use --reverse"
	case endsBeforePrefix || startsBehindPrefix:
		return "--start and --end are whole keys, and their range has none with the prefix"
	case s.after == "" && strings.Contains(s.prefix, "*"):
		return "a prefix is not a pattern, so * stands only for itself"
	}
	return ""
}

func printItem(out io.Writer, item client.Item) error {
	_, err := fmt.Fprintf(out, "%s\t%s\n", report.PrintableKey(item.Key), cli.ShownValue(item.Value))
	return err
}

func printKey(out io.Writer, item client.Item) error {
	_, err := fmt.Fprintln(out, report.PrintableKey(item.Key))
	return err
}

func printItemJSON(out io.Writer, item client.Item) error {
	return cli.WriteJSONLine(out, toItemJSON(item))
}
