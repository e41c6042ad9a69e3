/* Gathers the sections that linker.rs has marked as cold between the markers of agent/kernel/src/cold.rs,
   and leaves all others to the linker. */
SECTIONS {
  xbeat_cold_code : {
    KEEP(*(xbeat_cold_code))
    *(text.*)
    KEEP(*(xbeat_cold_code_end))
  }
} INSERT AFTER .text;

/* Only a panic reads the unwind tables. Two of them cannot be moved, so the cold data starts before them and
   ends after them. */
SECTIONS {
  xbeat_cold_data : {
    KEEP(*(xbeat_cold_data))
    *(rodata.*)
    *(.gcc_except_table .gcc_except_table.*)
  }
} INSERT BEFORE .eh_frame_hdr;
SECTIONS {
  xbeat_cold_data_end : { KEEP(*(xbeat_cold_data_end)) }
} INSERT AFTER .eh_frame;
