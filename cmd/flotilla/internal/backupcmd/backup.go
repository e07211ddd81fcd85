package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/backupjob"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

func NewBackupCommand(g *cli.Globals) *cobra.Command {
	return cli.NewParentCommand("backup", "Back up the cluster, and restore it",
		`A backup has the whole cluster as it was at one point in time: all keys of all groups,
with transactions either complete or absent. The cluster keeps serving
meanwhile.

LOCATION is a directory, or s3://BUCKET/PREFIX. It can have any number of backups.
Each stores only what the others do not have.`,
		newBackupCreateCommand(g), newBackupArchiveCommand(g), newBackupListCommand(), newBackupVerifyCommand(), newBackupRestoreCommand(g), newBackupAbandonCommand(g),
		newBackupUsersCommand())
}

// locationFlags holds the flags that are needed to open a backup location.
type locationFlags struct{ keyFile string }

func (p *locationFlags) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&p.keyFile, "key-file", "", "`FILE` with the key of encrypted backups, at least 32 bytes. What is written with a key cannot be read without it")
}

func (p *locationFlags) options() (o repository.Options, err error) {
	if p.keyFile != "" {
		o.Key, err = textfile.Read(p.keyFile)
		if err != nil {
			return o, fmt.Errorf("--key-file: %w", err)
		}
	}
	return o, nil
}

func (p *locationFlags) open(ctx context.Context, dest string) (*repository.Repository, error) {
	o, err := p.options()
	if err != nil {
		return nil, err
	}
	return repository.Open(ctx, dest, o)
}

// locationOf returns a location's name and options without opening it, because it may no longer exist. The name may be
// empty.
func (p *locationFlags) locationOf(name string) (backup.Location, error) {
	o, err := p.options()
	return backup.Location{Name: name, Options: o}, err
}

// copyFlags holds the flags of commands that copy a cluster.
type copyFlags struct {
	rate string
	keep string
	// isNewLocation is true if the operator has emptied the location on purpose.
	isNewLocation bool
}

func (p *copyFlags) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&p.rate, "rate", "18MiB", "copy at most this many bytes a second; 0 means unlimited. A faster copy slows clients down")
	c.Flags().StringVar(&p.keep, "keep", "", "afterwards, delete what is not needed to go back to any `TIME` in the past, such as 12h or 30d")
	c.Flags().BoolVar(&p.isNewLocation, "new-location", false, "use LOCATION although the backups that this cluster has stored there are gone")
}

// openLocation opens the location to which the cluster is copied.
func (p *copyFlags) openLocation(ctx context.Context, cluster *admin.Client, flags *locationFlags, dest string) (*repository.Repository, error) {
	location, err := flags.locationOf(dest)
	if err != nil {
		return nil, err
	}
	return backupjob.OpenLocation(ctx, cluster, location, p.isNewLocation)
}

func (p *copyFlags) parse(c *cobra.Command) (rate int64, keep time.Duration, err error) {
	cli.WarnOfSizes(c, "rate")
	rate, err = bytesize.Parse(p.rate)
	if err != nil {
		return 0, 0, cli.Usagef("--rate %q: %v", p.rate, err)
	}
	keep, err = parseDays(p.keep)
	if err != nil || keep < 0 {
		return 0, 0, cli.Usagef("--keep %q: want a time such as 12h or 30d", p.keep)
	}
	return rate, keep, nil
}

// parseDays is like time.ParseDuration, but also accepts days, such as "30d". An empty text means 0.
func parseDays(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	if days, ok := strings.CutSuffix(text, "d"); ok {
		n, err := strconv.Atoi(days)
		if err != nil || n < 0 || n > 100_000 {
			return 0, errors.New("invalid number of days")
		}
		return time.Duration(n) * 24 * time.Hour, nil
	}
	return time.ParseDuration(text)
}

func newBackupListCommand() *cobra.Command {
	var location locationFlags
	g := new(cli.Globals)
	command := &cobra.Command{
		Use:   "list LOCATION",
		Short: "List the backups at a location",
		Long: `List the backups at a location, oldest first, and the periods that an archive covers:
"flotilla backup restore --at" can go back to any time in them. MISSING is the gap
before a period. There is one if the archive was stopped for too long, or if a group
was added or removed.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			repo, err := location.open(c.Context(), args[0])
			if err != nil {
				return err
			}
			defer repo.Close()
			listing, err := listRecords(c.Context(), repo, c.ErrOrStderr())
			if err != nil {
				return err
			}
			list := listBackups(listing.Records)
			backupjob.WarnOfRisks(c.Context(), c.ErrOrStderr(), repo)
			if g.Output == "json" {
				err = cli.WriteJSON(c.OutOrStdout(), list)
			} else {
				err = printBackups(c.OutOrStdout(), list)
			}
			if err == nil && len(listing.Damaged) > 0 {
				return errors.New("the list leaves out the damaged records")
			}
			return err
		},
	}
	location.addFlags(command)
	g.AddOutputFlag(command)
	return command
}

// listRecords reads the records at a location, and warns of the damaged ones.
func listRecords(ctx context.Context, repo *repository.Repository, stderr io.Writer) (backup.Listing, error) {
	listing, err := backup.ListRecords(ctx, repo)
	for _, name := range listing.Damaged {
		fmt.Fprintf(stderr, "flotilla: warning: record %s is damaged\n", name)
	}
	return listing, err
}

type BackupsJSON struct {
	Backups  []backupJSON `json:"backups"`
	Archived []spanJSON   `json:"archived"`
}

type backupJSON struct {
	Name string `json:"name"`
	Time string `json:"time"`
	// Bytes is the size of the backup's data. Stored is how many bytes the backup has added to the location.
	Bytes     int64  `json:"bytes"`
	Stored    int64  `json:"stored"`
	Groups    int    `json:"groups"`
	Release   string `json:"release"`
	ClusterID string `json:"cluster_id"`
}

// spanJSON is a period in which any point in time can be restored.
type spanJSON struct {
	From  string `json:"from"`
	Until string `json:"until"`
	// MissingMS is the gap between the previous span and this one.
	MissingMS int64 `json:"missing_ms"`
	// AheadMS is how far the nodes' clocks were ahead, if the span ended because they were corrected.
	AheadMS   int64  `json:"ahead_ms,omitempty"`
	ClusterID string `json:"cluster_id"`
}

func listBackups(records []*backup.Record) BackupsJSON {
	list := BackupsJSON{[]backupJSON{}, []spanJSON{}}
	for _, r := range records {
		if r.IsWhole() {
			list.Backups = append(list.Backups, backupJSON{Name: r.Name, Time: backup.TimeText(r.Time().UnixMilli()), Bytes: r.Bytes, Stored: r.Stored, Groups: len(r.Groups), Release: r.Release, ClusterID: r.ClusterID})
		}
	}
	for clusterRecords := range backup.ByCluster(records) {
		previousEnd := int64(0)
		for _, s := range backup.Periods(clusterRecords) {
			if s.From == s.To {
				continue // A single backup is not a period.
			}
			span := spanJSON{From: backup.TimeText(s.From), Until: backup.TimeText(s.To), AheadMS: s.AheadMs, ClusterID: clusterRecords[0].ClusterID}
			if previousEnd != 0 {
				span.MissingMS = max(0, s.From-previousEnd)
			}
			previousEnd = s.To
			list.Archived = append(list.Archived, span)
		}
	}
	return list
}

func printBackups(out io.Writer, list BackupsJSON) error {
	clusters := make(map[string]bool)
	for _, b := range list.Backups {
		clusters[b.ClusterID] = true
	}
	columns := []string{"name", "time", "size", "stored", "groups"}
	if len(clusters) > 1 {
		columns = append(columns, "cluster")
	}
	t := cli.NewTable(out, columns...)
	for _, b := range list.Backups {
		t.Row([]any{b.Name, b.Time, bytesize.Text(b.Bytes), bytesize.Text(b.Stored), b.Groups, b.ClusterID}[:len(columns)]...)
	}
	if err := t.Flush(); err != nil || len(list.Archived) == 0 {
		return err
	}
	fmt.Fprintln(out)
	columns = []string{"any time from", "until", "missing"}
	if len(clusters) > 1 {
		columns = append(columns, "cluster")
	}
	t = cli.NewTable(out, columns...)
	for _, s := range list.Archived {
		missing := "-"
		if s.MissingMS > 0 {
			missing = (time.Duration(s.MissingMS) * time.Millisecond).String()
		}
		t.Row([]any{s.From, s.Until, missing, s.ClusterID}[:len(columns)]...)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for _, s := range list.Archived {
		if s.AheadMS > 0 {
			fmt.Fprintf(out, "\nThe clocks of the nodes were %v ahead until they showed %s. Then they were put right.\n", (time.Duration(s.AheadMS) * time.Millisecond).Round(time.Second), s.Until)
		}
	}
	return nil
}
