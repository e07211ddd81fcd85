package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/userfile"
)

// usersFlags holds the flags that say whether a restored cluster or a standby gets the user accounts of the old cluster.
type usersFlags struct{ installs, skips bool }

func (f *usersFlags) addFlags(c *cobra.Command) {
	c.Flags().BoolVar(&f.installs, "users", false, "install the old cluster's users, even if the location is not encrypted")
	c.Flags().BoolVar(&f.skips, "no-users", false, "open the cluster without the old one's users; it keeps its own, and a new cluster with TLS still enforces rights")
}

// choice returns "" if neither flag is set.
func (f *usersFlags) choice() (repository.UsersChoice, error) {
	switch {
	case f.installs && f.skips:
		return "", cli.Usagef("--users and --no-users cannot be used together")
	case f.installs:
		return repository.InstallUsers, nil
	case f.skips:
		return repository.SkipUsers, nil
	}
	return "", nil
}

// restoredUsers copies the user accounts and their rights from a backup into the restored cluster, before that opens.
type restoredUsers struct {
	choice      repository.UsersChoice
	records     backup.UsersRecords
	cluster     backup.Cluster
	credentials rights.Credentials

	// transfer is set by the method prepare.
	transfer rights.Transfer
	// result is nil until the method install has run.
	result *rights.Result
}

// prepare reads the users of the records, and fails if the restored cluster could not open with them.
func (u *restoredUsers) prepare(ctx context.Context, repo *repository.Repository) error {
	m, err := u.cluster.Map(ctx)
	if err != nil || m.ClusterID == u.records.Newest.ClusterID {
		// If the cluster has made the record itself, its own users are newer.
		return err
	}
	installs := u.choice.Installs(repo)
	u.transfer = rights.Transfer{Source: u.records.Read(ctx, repo), Caller: u.credentials.At(m), Target: backup.RightsTarget(u.cluster, m),
		AddsUsers: installs, Enforces: installs, AcceptsExposure: u.choice == repository.SkipUsers, WarnsInStatus: true}
	switch unknown := u.transfer.Source.Err; {
	case u.choice == repository.SkipUsers:
		return nil
	case u.records.Damaged != "":
		return fmt.Errorf("nothing was restored: the users are unknown, because %w. To restore without them, add --no-users. "+
			"To accept the older users, which may have been revoked since, move that file out of the folder records", unknown)
	case u.choice == repository.InstallUsers && unknown != nil:
		return fmt.Errorf("nothing was restored: the users are unknown, because %w. "+
			"Restore with --no-users, and load them with flotilla user set --file", unknown)
	}
	if err := u.transfer.Check(ctx); err != nil {
		return fmt.Errorf("nothing was restored: %w", rights.WithOverride(err))
	}
	return nil
}

// install installs the users as chosen. It returns an error if the cluster must not open.
func (u *restoredUsers) install(ctx context.Context) error {
	result := u.transfer.Run(ctx)
	u.result = &result
	if err := result.Exposure(); err != nil && !u.transfer.AcceptsExposure {
		return rights.WithOverride(err)
	}
	return nil
}

// finish prints which rights the restored cluster has. dest is the location as the user has named it.
func (u *restoredUsers) finish(c *cobra.Command, dest string) error {
	if u.result == nil {
		// An earlier attempt has written all keys, perhaps with --no-users.
		if err := u.install(c.Context()); err != nil {
			return fmt.Errorf("the cluster is open, but %w", err)
		}
	}
	if summary := u.result.Summary(); summary != "" {
		fmt.Fprintln(c.ErrOrStderr(), summary)
	}
	if u.choice == repository.InstallUsers && !u.transfer.Source.HasRights() {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: --users has installed nothing, because cluster %s had no rights that this one lacks\n",
			u.records.Newest.ClusterID)
	}
	advice := fmt.Sprintf("`flotilla backup users %s --cluster %s%s` prints the users for `flotilla user set --file`",
		cli.ShellQuote(dest), cli.ShellQuote(u.records.Own.ClusterID), cli.GivenFlags(c, "key-file"))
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
	listing, err := backup.ListRecords(ctx, repo)
	if err != nil {
		return none, err
	}
	owner, err := repo.Owner(ctx)
	if err != nil {
		return none, err
	}
	own := backup.RecordsOf(clusterID, listing.Records)
	if clusterID == "" {
		own, err = backup.RecordsOfOwnerAt(listing.Records, owner, math.MaxInt64)
	}
	switch {
	case err != nil:
		return none, err
	case len(own) == 0 && len(listing.Damaged) > 0:
		return none, fmt.Errorf("the users are unknown, because record %s is damaged", listing.Damaged[0])
	case len(own) == 0 && clusterID != "":
		return none, fmt.Errorf("cluster %q has no backups here: see flotilla backup list", clusterID)
	case len(own) == 0:
		return none, errors.New("there is no backup")
	}
	return backup.FindUsers(listing, own[0].ClusterID, owner), nil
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

// credentialsOf returns what the command presents to the cluster in --server.
func credentialsOf(g *cli.Globals) rights.Credentials {
	login, _ := g.Cluster.CurrentLogin() // Connecting reports any error.
	return rights.Credentials{Certificate: g.Cluster.Certificate(), User: login.User, Password: access.Hash([]byte(login.Password))}
}
