//! The releases that have the Python and TypeScript packages, and their tests that use only the
//! public API.

pub struct Release {
    pub commit: &'static str,
    pub python: &'static [PythonTests],
    pub typescript_files: &'static [&'static str],
    /// The tests in `typescript_files` that are skipped because they use private modules.
    pub typescript_without: &'static [&'static str],
}

/// One run of `unittest`. Those under `interop/` test both packages.
pub struct PythonTests {
    pub directory: &'static str,
    /// The names of tests, and `--without=METHOD` for each of them that uses private names.
    pub arguments: &'static [&'static str],
    /// The scenarios to run, for a suite that consists of named scenarios.
    pub scenarios: &'static [&'static str],
}

/// The release whose tests `verify` runs. They cover each feature once, because CI time is short.
pub const LATEST: Release = Release {
    commit: "e5eacec0",
    python: &[
        PythonTests {
            directory: "python/tests",
            arguments: &[
                "test_contract.Examples",
                "test_continuing.ContinueWith",
                "--without=test_a_thread_in_a_step_is_such_a_branch",
                // This one expects a refusal of a successor's data at 1 MiB, which was a fault.
                "--without=test_bad_data_fails_this_task_and_not_the_next",
                "test_continuing.LostSignals",
                "test_control",
                "--without=test_what_cannot_work_is_refused",
                "test_messages",
                "test_parking.Parking",
                "test_partitions",
                "test_pydantic_ai.Agents",
                "test_released",
                "test_results.Failures",
                "test_retries",
                "test_sessions",
                "--without=\
                 test_a_successor_with_unfit_data_is_held_until_a_rollback_or_an_acceptance",
                "test_states.Subscriptions",
                "test_steps",
                "--without=test_a_late_signal_does_not_count_for_a_late_worker",
                "--without=test_an_interrupted_split_is_finished",
                "--without=test_a_waiting_branch_continues_while_a_step_runs",
                "--without=test_a_refusal_hits_only_the_step_that_has_caused_it",
                "--without=test_dropped_output_fails_a_handler_unless_it_has_caught_the_error",
                "--without=test_the_buffer_takes_no_record_beyond_the_limit",
                "--without=test_a_step_waits_while_the_broker_rewrites_its_progress",
                "--without=test_a_busy_broker_delays_a_step_and_is_logged_once",
                "--without=test_output_waits_in_its_buffer_while_the_disk_is_full",
                "--without=test_an_old_broker_fails_the_task_before_the_step_runs",
                "--without=test_output_is_combined_and_split_and_a_new_run_replaces_it",
                "test_tasks",
                // This one fails if a busy machine lets a lease of two seconds expire.
                "--without=test_a_responder_that_dies_is_reported_\
                 and_one_that_is_told_to_stop_finishes_first",
                "test_values.Handlers",
                "test_workflows",
                "--without=test_a_workflow_waits_for_the_upgrade_of_its_broker",
            ],
            scenarios: &[],
        },
        PythonTests {
            directory: "interop/workers",
            arguments: &["test_scenarios.Scenarios"],
            scenarios: &[
                "a_deploy_never_repeats_a_step_of_a_workflow",
                "a_session_outlasts_its_tasks",
                "a_workflow_records_what_its_handler_has_seen",
            ],
        },
        PythonTests { directory: "interop/outbox", arguments: &["test_submit"], scenarios: &[] },
    ],
    typescript_files: &[
        "admin.test.js",
        "consumers.test.js",
        "continuing.test.js",
        "holds.test.js",
        "messages.test.js",
        "middleware.test.js",
        "retries.test.js",
        "schemas.test.js",
        "sessions.test.js",
        "steps.test.js",
        "tasks.test.js",
        "values.test.js",
        "workflows.test.js",
    ],
    typescript_without: &[
        "a fingerprint has the same stored form as in Python",
        "a fingerprint ignores order and what cannot be encoded, and consumes nothing",
        "a log is nearly full from 80 % of either limit, and again at each further 5 %",
        "an entry counts once if a read overtakes its confirmation",
        "the buffer takes no record beyond the limit",
    ],
};

/// The releases whose tests and rolling upgrades `soak` runs.
pub const OLDER: &[Release] = &[
    Release {
        commit: "e7afb8c6",
        python: &[
            PythonTests {
                directory: "python/tests",
                arguments: &[
                    "test_cluster",
                    "test_contract.Examples",
                    "test_control",
                    "--without=test_what_cannot_work_is_refused",
                    "test_deleted_queues",
                    "test_messages",
                    "test_official",
                    "test_partitions",
                    "test_processes",
                    "test_pydantic_ai.Agents",
                    "test_released",
                    "test_results",
                    "--without=\
                     test_callers_share_polls_and_a_new_one_does_not_wait_for_a_running_poll",
                    "test_retries",
                    "test_states.Subscriptions",
                    "test_step_order",
                    "--without=test_a_sleep_that_ends_during_a_step_wins_in_the_first_run_too",
                    "test_steps",
                    "--without=test_a_late_signal_does_not_count_for_a_late_worker",
                    "--without=test_an_interrupted_split_is_finished",
                    "--without=test_a_waiting_branch_continues_while_a_step_runs",
                    "--without=test_a_refusal_hits_only_the_step_that_has_caused_it",
                    "--without=test_dropped_output_fails_a_handler_unless_it_has_caught_the_error",
                    "--without=test_the_buffer_takes_no_record_beyond_the_limit",
                    "--without=test_a_busy_broker_delays_a_step_and_is_logged_once",
                    "--without=test_output_waits_in_its_buffer_while_the_disk_is_full",
                    "--without=test_an_old_broker_fails_the_task_before_the_step_runs",
                    "--without=test_output_is_combined_and_split_and_a_new_run_replaces_it",
                    "test_tasks",
                    "test_values.Handlers",
                ],
                scenarios: &[],
            },
            PythonTests {
                directory: "interop/workers",
                arguments: &["test_scenarios"],
                scenarios: &[
                    "a_handler_continues_from_its_log",
                    "a_submit_through_a_worker_is_checked_and_a_subtask_inherits_only_what_fits",
                    "steps_continued",
                ],
            },
            PythonTests {
                directory: "interop/outbox",
                arguments: &["test_submit"],
                scenarios: &[],
            },
        ],
        typescript_files: &[
            "cluster.test.js",
            "connections.test.js",
            "consumers.test.js",
            "integers.test.js",
            "messages.test.js",
            "middleware.test.js",
            "outages.test.js",
            "programs.test.js",
            "python.test.js",
            "replay.test.js",
            "retries.test.js",
            "schemas.test.js",
            "steps.test.js",
            "tasks.test.js",
            "values.test.js",
        ],
        typescript_without: &["the buffer takes no record beyond the limit"],
    },
    Release {
        commit: "829d86ec",
        python: &[PythonTests {
            directory: "python/tests",
            arguments: &[
                "test_cluster.Failover",
                "test_contract.Examples",
                "test_messages",
                "test_official",
                "test_partitions",
                "test_processes",
                "test_results.Failures",
                "test_results.Results.test_a_cancelled_task_and_an_expired_result_are_errors",
                "test_results.Results.test_a_run_after_a_seek_replaces_the_earlier_failure",
                "test_results.Results.test_a_typed_result_outlasts_its_worker_and_a_crash",
                "test_results.Results.test_results_that_are_too_large_or_cannot_be_encoded",
                "test_tasks",
                "test_values.Handlers",
            ],
            scenarios: &[],
        }],
        typescript_files: &[
            "cluster.test.js",
            "connections.test.js",
            "consumers.test.js",
            "messages.test.js",
            "outages.test.js",
            "programs.test.js",
            "python.test.js",
            "retries.test.js",
            "schemas.test.js",
            "tasks.test.js",
            "values.test.js",
        ],
        typescript_without: &[],
    },
];
