package usercmd

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
)

func NewExplainAccessCommand(g *cli.Globals) *cobra.Command {
	var database int
	command := &cobra.Command{
		Use:   "access USER COMMAND...",
		Short: "Say whether a user may run a command, and which rule is missing",
		Long: `Say whether a user may run a Redis command with these arguments. Nothing is run.
If several rules are missing, the first is named. The commands inside a script are
checked only when it runs.

"flotilla status", "flotilla change", "flotilla backup" and "flotilla restore"
stand for the flotilla commands of these kinds.

The exit code is 0 if the user may run the command and is on. It is 2 if there is
no such command, and otherwise 1.`,
		Example: `  flotilla explain access app SET app:1 x
  flotilla explain access acme --database 3 FLUSHDB
  flotilla explain access backup flotilla backup`,
		Annotations: map[string]string{cli.TakesDashes: "arguments of the command"},
		Args:        cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			call, err := parseCall(database, args[1:])
			if err != nil {
				return err
			}
			userList, err := getUsers(c.Context(), g)
			if err != nil {
				return err
			}
			u, err := userList.find(args[0])
			if err != nil && g.Cluster.TLS.Given() && !userList.enforced {
				return fmt.Errorf("%w. A certificate with this name may do everything until rights are enforced", err)
			} else if err != nil {
				return err
			}
			v := judgeCall(u, call, userList.enforced)
			if g.Output == "json" {
				err = cli.WriteJSON(c.OutOrStdout(), v)
			} else {
				err = printVerdict(c.OutOrStdout(), v)
			}
			if err == nil && !v.Allowed {
				return cli.ErrSilent
			}
			return err
		},
	}
	command.Flags().IntVar(&database, "database", 0, "the database `N` that the client has selected")
	g.AddOutputFlag(command)
	return command
}

// parseCall looks up the command in args. A subcommand may be written as in rules, such as flotilla|backup.
func parseCall(database int, args []string) (access.Call, error) {
	if database < 0 || database >= client.Databases {
		return access.Call{}, cli.Usagef("--database %d: want 0 to %d", database, client.Databases-1)
	}
	args = slices.Concat(strings.SplitN(args[0], "|", 2), args[1:])
	call, err := access.ParseCall(database, report.ConvertAll(args, bytesOf))
	switch {
	case err == nil:
		return call, nil
	case strings.EqualFold(args[0], "flotilla"):
		return call, cli.Usagef("want flotilla status, flotilla change, flotilla backup or flotilla restore")
	}
	return call, cli.NewUsageError(errors.New(report.Printable(err.Error())))
}

// VerdictJSON says whether a user may run a command.
type VerdictJSON struct {
	User    string `json:"user"`
	Command string `json:"command"`
	// Allowed is true if the user is on and its rules allow the command.
	Allowed bool `json:"allowed"`
	On      bool `json:"on"`
	// Reason says what the rules refuse: "command", "database", "key" or "channel". It is empty if they allow the
	// command.
	Reason string `json:"reason"`
	// Missing is the narrowest rule that would allow what was refused.
	Missing string `json:"missing_rule"`
	// Facts explains the verdict in sentences.
	Facts []string `json:"facts"`
}

func judgeCall(u *access.User, call access.Call, enforced bool) VerdictJSON {
	v := VerdictJSON{User: u.Name, Command: call.Command.Name, On: u.On}
	switch r := u.Permit(call); {
	case r != nil:
		_, v.Missing = r.Missing()
		v.Reason = r.Reason.String()
		v.Facts = []string{r.Explain()}
	case u.On:
		v.Allowed = true
		v.Facts = []string{fmt.Sprintf("user %q may run this command", u.Name)}
	default:
		v.Facts = []string{"its other rules allow this command"}
	}
	if !u.On {
		v.Facts = slices.Insert(v.Facts, 0, fmt.Sprintf(`user %q is off, so nobody can log in with it: it needs the rule "on"`, u.Name))
	}
	if enforced && userfile.IsUnchanged(u) {
		v.Facts = append(v.Facts, "rights are enforced, so only the password in --resp-password-file opens this user")
	}
	return v
}

func printVerdict(out io.Writer, v VerdictJSON) error {
	word := "refused"
	if v.Allowed {
		word = "allowed"
	}
	_, err := fmt.Fprintf(out, "%s: %s\n", word, strings.Join(report.ConvertAll(v.Facts, report.Printable), "\n  "))
	return err
}
