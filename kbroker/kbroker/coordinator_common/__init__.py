"""Pure parts that all coordinators use: timers, stored records, their writer."""
