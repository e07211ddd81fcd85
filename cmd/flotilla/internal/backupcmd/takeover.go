package backupcmd

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
)

func NewTakeOverCommand(g *cli.Globals) *cobra.Command {
	var (
		f     followFlags
		o     standby.TakeOverOptions
		users usersFlags
	)
	command := &cobra.Command{
		Use:   "take-over [LOCATION]",
		Short: "Make a standby serve in place of its primary",
		Long: `Make the standby that --server names serve in place of its primary. Run
"flotilla freeze" at the primary first: then no write is lost. The command waits for
up to 30 seconds until the archive shows that, and otherwise changes nothing.

If the primary is lost, use --accept-loss. The writes that are not in the archive
are lost then, and the command says since when. If the last files of the archive are
damaged, it goes back to the time before them. If the archive is lost too, the standby
opens with what it has: leave "flotilla follow" running, so that it can complete the
last transactions. If the primary may still run, switch it off first.

LOCATION is where the archive is. The default is the directory that the follower
has read. It belongs to the standby afterwards: the primary's archive freezes the
primary, and ends. If "flotilla follow" does not run, this command does its work,
which takes about as long as a restore. If it is interrupted, run it again.

Before it opens, the standby gets the primary's users that it lacks, and enforces
rights if the primary did. If the archive is not encrypted, that needs --users, because
whoever can write to it could add a user. Such an archive has no passwords. Only with
--no-users does the standby open less protected than the primary, or if nobody knows
the primary's users any more.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) (err error) {
			switch {
			case (o.AllowRollback || o.IgnoreArchive) && !o.AcceptLoss:
				return cli.Usagef("--go-back and --ignore-archive need --accept-loss")
			case o.AllowRollback && o.IgnoreArchive:
				return cli.Usagef("--go-back and --ignore-archive cannot be used together")
			}
			if o.Users, err = users.choice(); err != nil {
				return err
			}
			if o.Archive, err = f.location.locationOf(cmp.Or(args...)); err != nil {
				return err
			}
			return f.withFollower(c, g, o.Users, func(follower *standby.Follower) error {
				result, err := follower.TakeOver(c.Context(), o)
				if err != nil {
					return err
				}
				follower.Logf("The standby has taken over, and serves. %s", lossText(result.Last, result.SawFreeze))
				for _, warning := range result.Warnings {
					follower.Logf("WARNING: %s", warning)
				}
				standby.LogRights(result.Rights, follower.Logf)
				follower.Logf("Start an archive for this cluster: flotilla backup archive %s --every 1s%s",
					cli.ShellQuote(cmp.Or(o.Archive.Name, "LOCATION")),
					cli.GivenFlags(c, "server", "tls-ca", "tls-cert", "tls-key", "login", "login-password-file", "key-file"))
				return nil
			})
		},
	}
	f.addFlags(command)
	command.Flags().BoolVar(&o.AcceptLoss, "accept-loss", false,
		"do not wait until the primary is frozen, and lose its last writes")
	command.Flags().BoolVar(&o.IgnoreArchive, "ignore-archive", false,
		"open the standby with what it has, even if the archive may still exist")
	command.Flags().BoolVar(&o.AllowRollback, "go-back", false,
		"go back before damaged files, even if that deletes more than a minute of writes from the standby")
	users.addFlags(command)
	return cli.AsOrder(g, command, cli.AlwaysWaits)
}

// lossText describes the writes that a take-over has lost. last is the last record in the archive, or nil.
// sawFreeze is true if this command has seen that the primary is still frozen. Otherwise an operator may have undone
// the freeze after that record was written.
func lossText(last *backup.Record, sawFreeze bool) string {
	if last == nil {
		return "It did so without the archive, and the writes that it had not received are lost"
	}
	switch lastTime := backup.TimeText(last.Time().UnixMilli()); {
	case !last.Frozen:
		return fmt.Sprintf("Writes after %s are lost", lastTime)
	case !sawFreeze:
		return fmt.Sprintf("The primary was frozen at %s. Writes are lost only if that was undone later", lastTime)
	}
	return "No write is lost"
}
