package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/storage/unnamed"
)

// RestorePoint holds the flags that select what to restore or verify: a whole backup, or a time in an archive, the
// continuous log of later writes. A record describes one backup or one increment of an archive. Its Cut is the moment at
// which it ends, a reading of the cluster's hybrid logical clock.
type RestorePoint struct {
	name       string
	timeText   string
	occurrence int
	clusterID  string
	TempDir    string

	// isPartial is true for a restore into a cluster that serves. Its default is never the end of an archive, because the
	// keys that it is meant to bring back are already deleted there.
	isPartial bool
	// interrupted is the name of the restore for which the cluster is closed, or "". It is the default.
	interrupted string

	// lastBackup is the last whole backup, if the method Find has chosen the end of an archive by default. Otherwise it is nil.
	lastBackup *backup.Record
	// usersRecords has the users that belong to the restore. The method Find sets it.
	usersRecords backup.UsersRecords
}

func (m *RestorePoint) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&m.name, "backup", "", "`NAME` of the backup, see flotilla backup list")
	c.Flags().StringVar(&m.timeText, "at", "", "go back to this `TIME`, such as 2026-12-20T14:03:07Z. It must be covered by an archive")
	c.Flags().IntVar(&m.occurrence, "occurrence", 0, "if --at is ambiguous because clocks were wrong, restore the `N`th match. Without it, the command lists them")
	c.Flags().StringVar(&m.clusterID, "cluster", "", "`ID` of the cluster, if several have stored backups there (default: the one that owns the location)")
	c.Flags().StringVar(&m.TempDir, "temp", "", "`DIR` for temporary files, about as large as the data (default: the system's)")
}

// check returns an error if the flags are wrong, whatever the location has.
func (m *RestorePoint) check() error {
	if m.name != "" && m.timeText != "" {
		return cli.Usagef("--backup and --at cannot be used together")
	}
	lacksTime := m.occurrence > 0 && m.timeText == ""
	if m.occurrence < 0 || lacksTime {
		return cli.Usagef("--occurrence %d: want 1 or more, with --at", m.occurrence)
	}
	if m.timeText == "" {
		return nil
	}
	_, err := m.parseTime()
	return err
}

func (m *RestorePoint) parseTime() (time.Time, error) {
	t, err := time.Parse(time.RFC3339, m.timeText)
	if err != nil {
		return t, cli.Usagef("--at %q: want a time with its zone, such as 2026-12-20T14:03:07Z", m.timeText)
	}
	return t, nil
}

// findInterrupted makes an interrupted restore the default. The newest time may have advanced since it began.
func (m *RestorePoint) findInterrupted(ctx context.Context, cluster backup.Cluster) error {
	closedState, err := backup.FirstClosedState(ctx, cluster)
	if closedState.GetReason() == flotillav1.Closure_RESTORE {
		m.interrupted = closedState.GetName()
	}
	return err
}

// plan selects the records that are needed for the restore. owner is the ID of the cluster that owns the location.
// Notes go to stderr.
func (m *RestorePoint) plan(records []*backup.Record, owner string, stderr io.Writer) (name string, p *backup.Plan, err error) {
	if m.clusterID != "" {
		records = backup.RecordsOf(m.clusterID, records)
		if len(records) == 0 {
			return "", nil, fmt.Errorf("cluster %q has no backups here: see flotilla backup list", m.clusterID)
		}
	}
	switch {
	case m.timeText != "":
		return m.planAt(records, owner, stderr)
	case m.name != "":
		p, err = planBackup(records, m.name)
		return m.name, p, err
	case m.interrupted != "":
		if p, err = planInterrupted(records, owner, m.interrupted); err != nil {
			return "", nil, fmt.Errorf("the cluster is closed for the restore of backup %s, which cannot continue from this location: %w. "+
				"To start over, run flotilla backup abandon %s", m.interrupted, err, cli.ShellQuote(m.interrupted))
		}
		fmt.Fprintf(stderr, "continuing the interrupted restore of backup %s\n", m.interrupted)
		return m.interrupted, p, nil
	}
	if records, err = backup.RecordsOfOwnerAt(records, owner, math.MaxInt64); err != nil {
		return "", nil, err
	}
	return m.planNewest(records)
}

// planBackup returns the plan for a whole backup.
func planBackup(records []*backup.Record, name string) (*backup.Plan, error) {
	i := slices.IndexFunc(records, func(r *backup.Record) bool { return r.IsWhole() && r.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("there is no backup %q: see flotilla backup list. For a time in the archive, use --at", name)
	}
	return backup.PlanForMoment(records[i:i+1], records[i].Cut)
}

// planInterrupted returns the plan of the restore that has closed a cluster under the given name.
func planInterrupted(records []*backup.Record, owner, name string) (*backup.Plan, error) {
	wallTime, moment, isTime := parseMomentName(name)
	if !isTime {
		return planBackup(records, name)
	}
	records, err := backup.RecordsOfOwnerAt(records, owner, wallTime)
	if err != nil {
		return nil, err
	}
	return backup.PlanForMoment(records, moment)
}

// planNewest returns the plan for the last of a cluster's records. It never falls back to an earlier time.
func (m *RestorePoint) planNewest(records []*backup.Record) (name string, p *backup.Plan, err error) {
	var lastBackup *backup.Record
	for _, r := range records {
		if r.IsWhole() {
			lastBackup = r
		}
	}
	if lastBackup == nil {
		return "", nil, errors.New("there is no backup")
	}
	last := records[len(records)-1]
	if last.Cut == lastBackup.Cut {
		p, err = planBackup(records, lastBackup.Name)
		return lastBackup.Name, p, err
	}
	end := last.Time().UnixMilli()
	if m.isPartial {
		return "", nil, fmt.Errorf("nothing was restored: the archive continues after the last backup, until %s, so choose what to restore. "+
			"To undo a delete, pass the time before it in --at: see flotilla events --people. For the last backup, pass --backup %s",
			backup.TimeText(end), lastBackup.Name)
	}
	if p, err = backup.PlanForMoment(records, last.Cut); err != nil {
		return "", nil, fmt.Errorf("the archive ends at %s, but earlier records are missing. %s", backup.TimeText(end), lastTimeAdvice(records))
	}
	m.lastBackup = lastBackup
	return momentName(end, last.Cut), p, nil
}

// lastTimeAdvice names the last time that some records can restore. They must cover at least one.
func lastTimeAdvice(records []*backup.Record) string {
	periods := backup.Periods(records)
	return "To restore the last time that is complete, and lose the later writes, pass --at " + backup.TimeText(periods[len(periods)-1].To)
}

// momentName returns the name of the restore of a time. It identifies the moment, even if the clocks showed that time
// more than once.
func momentName(wallTime, moment int64) string {
	name := time.UnixMilli(wallTime).UTC().Format(time.RFC3339Nano)
	if moment != wallTime {
		name += "-" + strconv.FormatInt(moment, 36)
	}
	return name
}

// parseMomentName is the inverse of momentName. ok is false for the name of a whole backup.
func parseMomentName(name string) (wallTime, moment int64, ok bool) {
	timeText, momentText, hasMoment := strings.Cut(name, "Z-")
	t, err := time.Parse(time.RFC3339, strings.TrimSuffix(timeText, "Z")+"Z")
	moment = t.UnixMilli()
	if err == nil && hasMoment {
		moment, err = strconv.ParseInt(momentText, 36, 64)
	}
	return t.UnixMilli(), moment, err == nil
}

// planAt implements the method plan for --at.
func (m *RestorePoint) planAt(records []*backup.Record, owner string, stderr io.Writer) (name string, p *backup.Plan, err error) {
	restoreTime, err := m.parseTime()
	if err != nil {
		return "", nil, err
	}
	records, err = backup.RecordsOfOwnerAt(records, owner, restoreTime.UnixMilli())
	if err != nil {
		return "", nil, err
	}
	p, choice, err := backup.PlanForWallTime(records, restoreTime.UnixMilli(), m.occurrence)
	if err != nil {
		return "", nil, err
	}
	if !choice.IsPlain(restoreTime.UnixMilli()) {
		fmt.Fprintf(stderr, "going back to %v\n", choice)
	}
	return momentName(restoreTime.UnixMilli(), choice.Moment), p, nil
}

// Find reads the records at a location, and calls the method plan.
func (m *RestorePoint) Find(ctx context.Context, repo *repository.Repository, stderr io.Writer) (name string, p *backup.Plan, err error) {
	listing, err := listRecords(ctx, repo, stderr)
	if err != nil {
		return "", nil, err
	}
	owner, err := repo.Owner(ctx)
	if err != nil {
		return "", nil, err
	}
	if name, p, err = m.plan(listing.Records, owner, stderr); err != nil {
		return "", nil, err
	}
	m.usersRecords = backup.FindUsers(listing, p.ClusterID, owner)
	wantsNewest := m.name == "" && m.timeText == "" && m.interrupted == ""
	if damaged := listing.DamagedAfter(m.usersRecords.Own); wantsNewest && damaged != "" {
		intact, _, err := backup.IntactRecords(ctx, repo, p.ClusterID, func(string, error) {})
		if err != nil {
			return "", nil, err
		}
		return "", nil, fmt.Errorf("the newest time cannot be restored, because record %s is damaged. %s", damaged, lastTimeAdvice(intact))
	}
	return name, p, nil
}

// Rebuild reconstructs the cluster's data in a temporary file, and passes it to the function use. It shows the
// progress on out.
func (m *RestorePoint) Rebuild(ctx context.Context, repo *repository.Repository, name string, p *backup.Plan, out io.Writer, use func(*backup.RebuiltCluster) error) error {
	// A wrong directory must not get the advice to restore an earlier time.
	if err := unnamed.CheckDir(m.TempDir); err != nil {
		return err
	}
	readStage := beginStage(out, "read")
	defer readStage.end()
	rebuilt, err := backup.Rebuild(ctx, repo, name, p, m.TempDir, readStage.progress)
	readStage.end()
	if err != nil {
		return m.withEarlierTime(ctx, repo, p, err)
	}
	return errors.Join(use(rebuilt), rebuilt.Close())
}

// withEarlierTime adds advice to the failure of a rebuild, if the end of an archive was chosen by default.
func (m *RestorePoint) withEarlierTime(ctx context.Context, repo *repository.Repository, p *backup.Plan, failure error) error {
	if m.lastBackup == nil || ctx.Err() != nil {
		return failure
	}
	advice := "For an earlier time, pass --at, or --backup " + m.lastBackup.Name
	if backup.IsDamage(failure) {
		intact, _, err := backup.IntactRecords(ctx, repo, p.ClusterID, func(string, error) {})
		if err != nil {
			return failure
		}
		advice = lastTimeAdvice(intact)
	}
	return fmt.Errorf("the end of the archive cannot be restored: %w. %s", failure, advice)
}
