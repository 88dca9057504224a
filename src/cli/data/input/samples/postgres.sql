--
-- PostgreSQL database dump
--

\restrict Orlf9g1c8MEKyqjUDU4SwqymHXrJPRobGCTWVB1FLIPNdnXyNmvYQsuGv1oWSoE

-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: notes; Type: TABLE; Schema: public; Owner: postgres
--

CREATE TABLE public.notes (
    id integer,
    n numeric,
    note text
);


ALTER TABLE public.notes OWNER TO postgres;

--
-- Data for Name: notes; Type: TABLE DATA; Schema: public; Owner: postgres
--

COPY public.notes (id, n, note) FROM stdin;
1	1.50	a\tb\nc\r\nd
2	\N	\N
3	0	
4	0	\\N
5	0	C:\\new\\
6	0	"é", x|y
7	0	\b\f\v
8	0	\n\\.\n
\.


--
-- PostgreSQL database dump complete
--

\unrestrict Orlf9g1c8MEKyqjUDU4SwqymHXrJPRobGCTWVB1FLIPNdnXyNmvYQsuGv1oWSoE

