package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// delCommand holds the command line of flotilla del.
type delCommand struct {
	dataFlags
	// prefixes has the value of each --prefix.
	prefixes []string
	// prefix is the only one of them, decoded by prepare. It is empty if the command names keys.
	prefix string
	stderr io.Writer
}

func newDelCommand(g *cli.Globals) *cobra.Command {
	d := &delCommand{dataFlags: dataFlags{Globals: g}}
	command := d.add(&cobra.Command{
		Use:   "del [KEY...]",
		Short: "Delete keys",
		Long: `Delete one or more keys, and print how many of them existed. It deletes them
one by one, and stops at a failure.

With --prefix, delete all keys that begin with PREFIX. On a terminal, it first
shows some of them, and asks. If the standard input is no terminal, it deletes
them at once.

PREFIX is plain text, not a pattern. It must not be empty, and must not cover a
virtual etcd.
To delete keys with a prefix that contains * or begins with --, quote it:
--keys quoted --prefix '"a*"'.

The keys of a prefix are not deleted in one step. After a failure, run the
command again. It prints 0 if it may not read the keys, or cannot count them in
half of --timeout.`,
		Example: `  flotilla del greeting visits
  flotilla del --prefix orders/2019/`,
		Args:    checkDelArgs,
		PreRunE: d.prepare,
	}, d.run)
	command.Flags().StringArrayVar(&d.prefixes, "prefix", nil, "delete all keys that begin with this `PREFIX`")
	cli.AddYesFlag(command)
	return command
}

func checkDelArgs(c *cobra.Command, args []string) error {
	switch hasPrefix := c.Flags().Changed("prefix"); {
	case hasPrefix && len(args) > 0:
		return cli.Usagef("unexpected argument %q: --prefix takes one prefix, without a pattern for the shell", args[0])
	case !hasPrefix && len(args) == 0:
		return cli.Usagef("missing KEY...; usage: %s KEY..., or %[1]s --prefix PREFIX", c.CommandPath())
	}
	return nil
}

// prepare checks the prefix and asks for confirmation. The time for the reply does not count against --timeout.
func (d *delCommand) prepare(cmd *cobra.Command, args []string) error {
	d.stderr = cmd.ErrOrStderr()
	if len(args) > 0 {
		return nil
	}
	if err := d.decodePrefix(); err != nil {
		return err
	}
	if cli.CannotAsk(cmd) {
		return cli.Usagef("cannot ask, because the standard error is redirected: add --yes to delete the keys without a question")
	}
	if !cli.Asks(cmd) {
		return nil
	}
	var warning string
	err := d.withClient(cmd, func(ctx context.Context, c *client.Client) (err error) {
		warning, err = d.describePrefix(ctx, c)
		return err
	})
	if err != nil {
		return err
	}
	return cli.Confirm(cmd, warning)
}

func (d *delCommand) decodePrefix() error {
	if len(d.prefixes) > 1 {
		return cli.Usagef("--prefix is given %d times: run the command once for each prefix", len(d.prefixes))
	}
	arg := d.prefixes[0]
	d.prefix = arg
	if err := d.keys.DecodeAll(&d.prefix); err != nil {
		return err
	}
	switch isEncoded := d.prefix != arg; {
	case d.prefix == "":
		return cli.Usagef("--prefix is empty, which would delete all keys")
	case isEncoded:
	case strings.HasPrefix(arg, "--"):
		// An unset variable of a script makes the next flag the prefix.
		return cli.Usagef("--prefix needs a value before %s", report.Printable(arg))
	case strings.Contains(arg, "*"):
		return cli.Usagef("--prefix %s: a prefix is not a pattern, so omit the *", report.PrintableKey(arg))
	}
	return nil
}

// shownKeysMax is how many keys of a prefix the question shows.
const shownKeysMax = 3

// describePrefix says what the deletion of the prefix would affect.
func (d *delCommand) describePrefix(ctx context.Context, c *client.Client) (string, error) {
	if err := d.checkNoEtcd(ctx, c); err != nil {
		return "", err
	}
	text := fmt.Sprintf("All keys that begin with %q will be deleted.", d.prefix)
	var firstKeys string
	for item, err := range c.Scan(ctx, client.Prefix(d.prefix), client.KeysOnly(), client.Limit(shownKeysMax)) {
		if cannotList(err) {
			return text, nil
		}
		if err != nil {
			return "", err
		}
		firstKeys += "\n  " + report.PrintableKey(item.Key)
	}
	if firstKeys == "" {
		return text + " None was found.", nil
	}
	if n, err := c.Count(ctx, client.Prefix(d.prefix)); err == nil { // There may be too many to count in time.
		text += fmt.Sprintf(" Found %s.", phrase.Count(n, "key"))
	}
	return text + " The list begins with:" + firstKeys, nil
}

// cannotList reports whether a scan has failed for a reason that does not prevent a deletion.
func cannotList(err error) bool {
	return errors.Is(err, client.ErrDenied) || errors.Is(err, client.ErrDamaged)
}

// checkNoEtcd refuses a prefix that covers a virtual etcd, as "e" does. All data of such an etcd are in one key.
func (d *delCommand) checkNoEtcd(ctx context.Context, c *client.Client) error {
	if !strings.HasPrefix(d.prefix, keyname.EtcdPrefix) && !strings.HasPrefix(keyname.EtcdPrefix, d.prefix) {
		return nil
	}
	longerPrefix := max(d.prefix, keyname.EtcdPrefix)
	for item, err := range c.Scan(ctx, client.Prefix(longerPrefix), client.KeysOnly()) {
		switch {
		case errors.Is(err, client.ErrDenied):
			return fmt.Errorf("the prefix may cover a virtual etcd, and you may not check that, so nothing was deleted: "+
				"give a prefix that cannot match %s: %w", keyname.EtcdPrefix, err)
		case err != nil:
			return err
		case item.Type == client.TypeEtcd:
			return fmt.Errorf("the prefix covers %s, which holds a virtual etcd, so nothing was deleted: "+
				"give a longer prefix, or run flotilla etcd delete first", report.PrintableKey(item.Key))
		}
	}
	return nil
}

func (d *delCommand) run(ctx context.Context, c *client.Client, out io.Writer, args []string) (err error) {
	var existedCount uint64
	if len(args) > 0 {
		existedCount, err = d.deleteKeys(ctx, c, args)
	} else {
		existedCount, err = d.deletePrefix(ctx, c)
	}
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(out, existedCount)
	return err
}

func (d *delCommand) deletePrefix(ctx context.Context, c *client.Client) (existedCount uint64, err error) {
	if err := d.checkNoEtcd(ctx, c); err != nil {
		return 0, err
	}
	existedCount, err = c.Clear(ctx, client.Prefix(d.prefix))
	if err != nil && !errors.Is(err, client.ErrDenied) && !errors.Is(err, client.ErrInvalid) {
		err = fmt.Errorf("%w. Some keys may be deleted already: run the command again", err)
	}
	return existedCount, err
}

func (d *delCommand) deleteKeys(ctx context.Context, c *client.Client, keys []string) (existedCount uint64, err error) {
	for i := range keys { // Check all keys before deleting any.
		if err := d.keys.DecodeAll(&keys[i]); err != nil {
			return 0, err
		}
	}
	for i, key := range keys {
		result, err := c.Delete(ctx, key)
		err = explainWrongType(ctx, c, key, err)
		switch {
		case err != nil && len(keys) > 1:
			return 0, fmt.Errorf("%w. That is key %d of %d: those before it are deleted, and those after it are not", err, i+1, len(keys))
		case err != nil:
			return 0, err
		case result.Existed:
			existedCount++
		case strings.HasSuffix(key, "*"):
			fmt.Fprintf(d.stderr, "flotilla: warning: there is no key %s: a key is not a pattern, but see --prefix\n", report.PrintableKey(key))
		}
	}
	return existedCount, nil
}
