package metrics

import "github.com/flotilla-kv/flotilla/internal/storage/disk"

// ExportDisk exports the space on the disk of the data dir. refusedWrites counts the writes that were refused for lack of
// space.
func (m *Metrics) ExportDisk(space *disk.Space, refusedWrites func() uint64) {
	m.gaugeFunc("disk_free_bytes", "Free space on the disk of the data dir.",
		func() float64 { free, _ := space.Free(); return float64(free) })
	m.gaugeFunc("disk_size_bytes", "Size of the disk of the data dir.",
		func() float64 { _, total := space.Size(); return float64(total) })
	m.gaugeFunc("disk_reserve_bytes", "Reserved disk space. With less free space, writes of new data are refused.",
		func() float64 { _, reserve := space.Free(); return float64(reserve) })
	m.counterFunc("writes_refused_no_space_total", "Writes refused because most nodes of their group have no disk space.", refusedWrites)
	m.counterFunc("disk_full_errors_total", "Writes to the disk that failed because it was full.", space.FailedWrites)
}
