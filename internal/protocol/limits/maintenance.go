package limits

import "time"

// An order puts a node in maintenance for a time in this range, or is refused. Its groups may lack a copy for that long,
// so a mistyped order must end too. The config group applies these limits: a change needs a feature level.
const (
	MaintenanceMin = time.Second
	MaintenanceMax = 7 * 24 * time.Hour
)

// CaughtUpLagMax is how many entries a replica may be behind its leader and still count as a copy. Under load, even a
// healthy replica is always a few entries behind.
const CaughtUpLagMax = 1000
