package resp

import "strings"

// constantLines returns the lines of a section of INFO that describe parts of Redis which Flotilla lacks, or events that
// it does not count. Their values are those of a Redis in which nothing of the kind has happened. They exist because
// programs look fields up by name, and many fail if one is missing.
func constantLines(section string) []string {
	lines := strings.Fields(constantFields[section])
	for i, line := range lines {
		if !strings.Contains(line, ":") {
			lines[i] += ":0"
		}
	}
	return lines
}

// constantFields has the constant fields of each section. A name without a value stands for 0.
var constantFields = map[string]string{
	"Server": `redis_git_sha1:00000000 redis_git_dirty redis_build_id monotonic_clock:go multiplexing_api:go atomicvar_api:go
		gcc_version:0.0.0 process_supervised:no lru_clock executable: config_file: io_threads_active`,
	"Clients": `cluster_connections client_recent_max_input_buffer client_recent_max_output_buffer clients_in_timeout_table`,
	"Memory": `maxmemory maxmemory_human:0B maxmemory_policy:noeviction mem_allocator:go active_defrag_running
		used_memory_startup used_memory_dataset used_memory_dataset_perc:0.00%
		used_memory_lua used_memory_lua_human:0B used_memory_vm_eval used_memory_vm_functions used_memory_vm_total
		used_memory_vm_total_human:0B used_memory_functions number_of_functions number_of_libraries
		allocator_rss_ratio:1.00 allocator_rss_bytes rss_overhead_ratio:1.00 rss_overhead_bytes
		mem_not_counted_for_evict mem_replication_backlog mem_total_replication_buffers mem_clients_slaves mem_cluster_links
		mem_aof_buffer lazyfree_pending_objects lazyfreed_objects`,
	// There are no unsaved changes, because a write is on disk before it is acknowledged.
	"Persistence": `loading async_loading current_cow_peak current_cow_size current_cow_size_age current_fork_perc:0.00
		current_save_keys_processed current_save_keys_total
		rdb_changes_since_last_save rdb_bgsave_in_progress rdb_last_bgsave_status:ok rdb_last_bgsave_time_sec:-1
		rdb_current_bgsave_time_sec:-1 rdb_saves rdb_last_cow_size rdb_last_load_keys_expired rdb_last_load_keys_loaded
		aof_enabled:1 aof_rewrite_in_progress aof_rewrite_scheduled aof_last_rewrite_time_sec:-1 aof_current_rewrite_time_sec:-1
		aof_last_bgrewrite_status:ok aof_rewrites aof_rewrites_consecutive_failures aof_last_write_status:ok aof_last_cow_size
		aof_current_size aof_base_size aof_pending_rewrite aof_buffer_length aof_pending_bio_fsync aof_delayed_fsync
		module_fork_in_progress module_fork_last_cow_size`,
	"Stats": `total_net_repl_input_bytes total_net_repl_output_bytes instantaneous_input_repl_kbps:0.00
		instantaneous_output_repl_kbps:0.00 sync_full sync_partial_ok sync_partial_err
		expired_keys expired_stale_perc:0.00 expired_time_cap_reached_count expire_cycle_cpu_milliseconds
		evicted_keys evicted_clients total_eviction_exceeded_time current_eviction_exceeded_time
		latest_fork_usec total_forks migrate_cached_sockets slave_expires_tracked_keys
		active_defrag_hits active_defrag_misses active_defrag_key_hits active_defrag_key_misses total_active_defrag_time
		current_active_defrag_time tracking_total_items unexpected_error_replies dump_payload_sanitizations
		total_reads_processed total_writes_processed io_threaded_reads_processed io_threaded_writes_processed
		reply_buffer_shrinks reply_buffer_expands`,
	"Replication": `master_replid2:0000000000000000000000000000000000000000 master_repl_offset second_repl_offset:-1
		repl_backlog_active repl_backlog_first_byte_offset repl_backlog_histlen`,
	"CPU": `used_cpu_sys_children:0.000000 used_cpu_user_children:0.000000
		used_cpu_sys_main_thread:0.000000 used_cpu_user_main_thread:0.000000`,
}
