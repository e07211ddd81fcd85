package backupcmd

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/rights"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// restoredUsers handles the users in a whole restore.
type restoredUsers struct {
	// installs is the flag --users.
	installs bool

	records     backup.UsersRecords
	source      rights.Source
	cluster     backup.Cluster
	certificate *x509.Certificate
	// result is nil until transfer has run.
	result *rights.Result
}

// read reads the users of the records. With --users it fails if they are unknown, so that no restore begins.
func (u *restoredUsers) read(ctx context.Context, repo *repository.Repository, records backup.UsersRecords) error {
	u.records, u.source = records, records.Read(ctx, repo)
	if u.installs && u.source.Err != nil {
		return fmt.Errorf("nothing was restored: the users are unknown, because %w. "+
			"Restore without --users, and load them with flotilla user set --file", u.source.Err)
	}
	return nil
}

// transfer installs the users if --users is given, and finds out what is missing.
func (u *restoredUsers) transfer(ctx context.Context, m *shardmap.Map) {
	if m.ClusterID == u.records.Newest.ClusterID {
		// The cluster has made the record itself, so its own users are newer.
		u.result = new(rights.Result)
		return
	}
	result := rights.Transfer{Source: u.source, Target: backup.RightsTarget(u.cluster, m), Caller: rights.CallerOf(u.certificate, m),
		AddsUsers: u.installs, Enforces: u.installs, WarnsInStatus: true}.Run(ctx)
	u.result = &result
}

// finish prints which rights the restored cluster has. dest is the location as the user has named it.
func (u *restoredUsers) finish(c *cobra.Command, dest string) error {
	if u.result == nil {
		// An earlier attempt has written all keys, perhaps without --users.
		m, err := u.cluster.Map(c.Context())
		if err != nil {
			return fmt.Errorf("all keys are restored, but the users could not be checked: %w", err)
		}
		u.transfer(c.Context(), m)
	}
	if summary := u.result.Summary(); summary != "" {
		fmt.Fprintln(c.ErrOrStderr(), summary)
	}
	if u.installs && !u.source.HasRights() {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: --users has installed nothing, because cluster %s had no users and did not enforce rights\n",
			u.records.Newest.ClusterID)
	}
	advice := fmt.Sprintf("`flotilla backup users %s --cluster %s%s` prints the users for `flotilla user set --file`",
		cli.ShellQuote(dest), cli.ShellQuote(u.records.Own.ClusterID), cli.GivenFlags(c, "key-file"))
	if !u.installs {
		advice = "only a restore with --users installs them. " + advice
	}
	for _, warning := range u.result.Warnings(advice) {
		fmt.Fprintln(c.ErrOrStderr(), "flotilla: warning:", warning)
	}
	return nil
}

func newBackupUsersCommand() *cobra.Command {
	var (
		location  locationFlags
		clusterID string
	)
	command := &cobra.Command{
		Use:   "users LOCATION",
		Short: "List the newest users at a location",
		Long: `List the users of the newest backup or archive record, in the format of
"flotilla user list". They are those that a restore would install. Only an encrypted
location has the hashes of their passwords.

Use it to check the users before a restore or a take-over with --users, or to load
them afterwards. "flotilla user set --file" replaces the users that exist already.`,
		Example: "  flotilla backup users /mnt/backups --key-file backup.key > users.acl",
		Args:    cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			repo, err := location.open(c.Context(), args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			records, err := FindUsers(c.Context(), repo, clusterID)
			if err != nil {
				return err
			}
			return printRecordedUsers(c.OutOrStdout(), records.Read(c.Context(), repo))
		},
	}
	location.addFlags(command)
	command.Flags().StringVar(&clusterID, "cluster", "", "`ID` of the cluster, if several have stored backups there (default: the one that owns the location)")
	return command
}

// FindUsers chooses the records as a restore does. clusterID may be empty.
func FindUsers(ctx context.Context, repo *repository.Repository, clusterID string) (none backup.UsersRecords, err error) {
	records, err := backup.LoadRecords(ctx, repo)
	if errors.Is(err, repository.ErrDamaged) {
		return none, fmt.Errorf("the users are unknown, because a record is damaged: %w", err)
	}
	if err != nil {
		return none, err
	}
	owner, err := repo.Owner(ctx)
	if err != nil {
		return none, err
	}
	own := backup.RecordsOf(clusterID, records)
	if clusterID == "" {
		own, err = backup.RecordsOfOwnerAt(records, owner, math.MaxInt64)
	}
	switch {
	case err != nil:
		return none, err
	case len(own) == 0 && clusterID != "":
		return none, fmt.Errorf("cluster %q has no backups here: see flotilla backup list", clusterID)
	case len(own) == 0:
		return none, errors.New("there is no backup")
	}
	return backup.FindUsers(records, own[0].ClusterID, owner), nil
}

// printRecordedUsers prints users as a file, in which comments say what else a successor needs.
func printRecordedUsers(out io.Writer, source rights.Source) error {
	if source.Err != nil {
		return fmt.Errorf("the users are unknown, because %w", source.Err)
	}
	if source.Origin != "" {
		fmt.Fprintln(out, "#", source.Origin)
	}
	if source.Enforced {
		fmt.Fprintln(out, "# rights were enforced: after loading this file, run flotilla access enforce")
	}
	for _, u := range source.Users {
		if u.LacksPasswords {
			fmt.Fprintf(out, "# the passwords of %s are not stored\n", report.PrintableKey(u.Name))
		}
		if err := userfile.Write(out, u.Parse()); err != nil {
			return err
		}
	}
	return nil
}
